"""Explain in sentences why a job or a schedule is not running, or how it finished, given a snapshot of the store."""
