"""Decide when periodic jobs are due."""
