"""The administration API, such as `app.queues` and `app.jobs`, with one module for each feature."""
