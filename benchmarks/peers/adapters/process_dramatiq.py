"""Dramatiq in a large application, which each of its processes imports."""

import dramatiq
import large_application
from everyday_dramatiq import run

__all__ = ["producer", "run"]

job = dramatiq.actor(large_application.work)
unserved = dramatiq.actor(large_application.work, actor_name="unserved", queue_name="unserved")
producer = large_application.producer(job.send, unserved.send)
