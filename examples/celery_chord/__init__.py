"""A Celery chord that survives the death of its worker. Run it with `make celery`."""
