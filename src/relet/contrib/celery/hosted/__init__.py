"""Celery's own worker, with Relet as its broker. Start reading at `step.py`."""
