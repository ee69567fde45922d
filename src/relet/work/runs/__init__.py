"""Executes jobs, from the moment a worker has claimed one until its result is ready to be saved."""
