"""Compute costs, and compare them with budgets."""
