"""The worker: `Consumer` claims and settles jobs, `Heartbeat` renews the lease, and `Runner` runs the jobs.

See DESIGN.md in this directory.
"""
