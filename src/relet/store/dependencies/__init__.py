"""Update other jobs when a job changes its state.

This covers the jobs that depend on it, its batch, and jobs that wait for it because they have the same order key or
unique key.
"""
