"""Declare tasks, flows and routines, with their options and hooks."""
