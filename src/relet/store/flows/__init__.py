"""Store the state of flows: their steps, the events and child jobs that wake them, and their undo jobs."""
