"""Flows: their records, what wakes them, and their undo jobs."""
