"""The housekeeping that workers do in a background thread, such as starting scheduled jobs and deleting old ones.

The code calls each such periodic duty a maintenance task. See DESIGN.md in this directory.
"""
