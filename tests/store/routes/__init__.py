"""Tests that every route of an enqueue and of a settlement gives the same result."""
