"""What to do instead of the flags of `celery worker` that `relet worker` does not take."""

_HINTS = {
    "-B --beat -s --schedule": "Leave it out. The workers run the periodic tasks.",
    "-S --scheduler": "Set beat_scheduler in Celery's settings. An installed django-celery-beat is used without that.",
    "-P --pool": "Set worker_pool in Celery's settings.",
    "--max-tasks-per-child": "Write --jobs-per-child.",
    "--max-memory-per-child": "Replace children after a number of tasks, with --jobs-per-child.",
    "--time-limit": "Set task_time_limit in Celery's settings.",
    "--soft-time-limit": "Set task_soft_time_limit in Celery's settings.",
    "--autoscale": "Give the maximum with -c. Child processes start on demand, and exit when they are idle.",
    "-n --hostname": "Leave it out, or name the worker with --worker.",
    "-X --exclude-queues": "List the queues to serve with -Q.",
    "-I --include": "Set imports in Celery's settings.",
    "-E --task-events": "Leave it out. `relet web` shows the jobs without events.",
    "-O --optimization --prefetch-multiplier": "Leave it out. A worker takes a job only when it can start it.",
    "--without-gossip --without-mingle --without-heartbeat": "Leave it out. Workers do not talk to each other.",
    "-f --logfile": "Redirect the standard error stream, to which the log is written.",
    "-D --detach --pidfile --uid --gid": "Leave that to your service manager. A worker stays in the foreground.",
}

CELERY_FLAG_HINTS = {flag: hint for flags, hint in _HINTS.items() for flag in flags.split()}
