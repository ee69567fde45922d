"""The list of commands: name, module, sentence. `relet --help` reads this and imports none of them."""

from typing import NamedTuple


class CommandEntry(NamedTuple):
    """A command: the module in `relet.cli` whose `configure` describes its arguments."""

    name: str
    module: str
    sentence: str


COMMANDS: tuple[CommandEntry, ...] = (
    CommandEntry("demo", "demo", "kill a worker while it works, and prove that nothing was lost"),
    CommandEntry("init", "init", "write a starter app and relet.toml here; overwrites nothing"),
    CommandEntry("import", "importing", "translate the schedules of a Celery app"),
    CommandEntry("up", "up", "run workers and the web server, and restart what ends"),
    CommandEntry("worker", "worker", "run jobs"),
    CommandEntry("web", "web", "serve the HTTP API and the dashboard"),
    CommandEntry("mcp", "mcp", "serve tools to an AI assistant, by the Model Context Protocol"),
    CommandEntry("enqueue", "enqueue", "enqueue one job"),
    CommandEntry("run", "run", "run a task now, in this process; or work off what is ready, once"),
    CommandEntry("status", "status", "jobs, queues, workers, and what needs attention"),
    CommandEntry("health", "health", "which queues and workers are healthy, and why not; exit status 6 if not all are"),
    CommandEntry(
        "uptime", "uptime", "for how much of the time each queue had a worker that could work, and the error budget"
    ),
    CommandEntry("scale-hint", "scale", "how many workers are needed, for whoever starts them"),
    CommandEntry("top", "top", "watch it live"),
    CommandEntry("jobs", "jobs", "list, show, explain, cancel, retry and remove jobs"),
    CommandEntry("bulk", "bulk", "change all jobs that match, with a preview, progress and an undo"),
    CommandEntry("customers", "customers", "jobs and costs by customer; pause, throttle and resume one"),
    CommandEntry("tasks", "tasks", "runs, failures, wait time and duration of each task, the slowest first"),
    CommandEntry("views", "saved_views", "list, save and delete the saved views of the dashboard"),
    CommandEntry("why", "why", "why a routine, a schedule or a job does not run, or when it will"),
    CommandEntry("flows", "flows", "list and watch durable flows, emit their events, check them before a deploy"),
    CommandEntry("batches", "batches", "list batches, and show how far one is"),
    CommandEntry("lines", "order_lines", "list lines of jobs with one order key; retry, skip or release their head"),
    CommandEntry("dead", "dead", "list, show, retry, resolve and remove dead letters"),
    CommandEntry("queues", "queues", "list, pause, resume, drain and purge queues"),
    CommandEntry(
        "routines", "routines", "list routines, and trigger, enable, disable, pause, resume and backfill them"
    ),
    CommandEntry("schedules", "schedules", "add, change, list and delete schedules at run time, and steer them"),
    CommandEntry("limits", "limits", "list, set, pause and resume limits that jobs share by name and key"),
    CommandEntry("breakers", "breakers", "list circuit breakers, and open, close and reset them"),
    CommandEntry("webhooks", "webhooks", "add, test, rotate and disable webhooks, and redeliver their messages"),
    CommandEntry("costs", "costs", "what jobs have consumed, by task, model, tenant and day"),
    CommandEntry("budgets", "budgets", "list, set, lift and forget what may be spent in a day"),
    CommandEntry("workers", "workers", "list, drain and stop workers"),
    CommandEntry("leases", "leases", "list running jobs, with their leases"),
    CommandEntry("recover", "recover", "give back the jobs of workers whose lease has lapsed"),
    CommandEntry("tokens", "tokens", "list, make and revoke tokens of the HTTP API"),
    CommandEntry("audit", "audit", "the audit log: who did what, and why"),
    CommandEntry("cluster", "cluster", "keep the store on three machines, and see how they are"),
    CommandEntry("migrate", "migrate", "bring the store's schema to this version"),
    CommandEntry("keys", "keys", "make an encryption key, see which are in use, and rotate them"),
    CommandEntry("backup", "backup", "copy the store into a folder, beside running workers"),
    CommandEntry("doctor", "doctor", "check the store, the host and the jobs, and say what to do"),
    CommandEntry("completion", "completion", "print the completion script of a shell"),
    CommandEntry("version", "version", "print the version"),
)

GROUPS: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("begin", ("demo", "init", "import")),
    ("run", ("worker", "up", "web", "mcp", "enqueue", "run")),
    ("see how it stands", ("status", "top", "why", "doctor", "health", "uptime", "scale-hint")),
    ("jobs", ("jobs", "dead", "flows", "batches", "lines", "leases", "recover")),
    ("many jobs at once", ("bulk", "customers", "tasks", "views")),
    ("by time, and how much at once", ("routines", "schedules", "queues", "workers", "limits", "breakers")),
    ("money, and others", ("costs", "budgets", "webhooks", "tokens", "audit")),
    ("store and program", ("migrate", "backup", "keys", "cluster", "completion", "version")),
)
"""How `relet --help` lists them: each in one group."""

MEANT: dict[str, str] = {
    "cancel": "jobs cancel",
    "drain": "workers drain",
    "list": "jobs ls",
    "logs": "up logs",
    "ls": "jobs ls",
    "pause": "queues pause",
    "ps": "workers ls",
    "purge": "queues purge",
    "reload": "up reload",
    "restart": "up restart",
    "resume": "queues resume",
    "retry": "dead retry",
    "scale": "up scale",
    "show": "jobs show",
    "start": "worker",
    "stop": "up stop",
    "work": "worker",
}
"""What people look for at the top, and where it is."""

BY_NAME = {command.name: command for command in COMMANDS}
