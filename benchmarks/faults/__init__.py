"""Apply the same faults to Celery on Redis and on Relet, and compare what becomes of the tasks."""
