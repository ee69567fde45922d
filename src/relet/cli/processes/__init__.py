"""The commands that run a worker, a server or the supervisor."""
