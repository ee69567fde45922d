"""The list of commands: name, module, sentence. `relet --help` reads this and imports none of them."""

from typing import NamedTuple


class Command(NamedTuple):
    """A command: the module in `relet.cli` whose `configure` describes its arguments."""

    name: str
    module: str
    sentence: str


COMMANDS: tuple[Command, ...] = (
    Command("demo", "demo", "kill a worker while it works, and prove that nothing was lost"),
    Command("init", "init", "write a starter app and relet.toml here; overwrites nothing"),
    Command("import", "importing", "translate the schedules of a Celery app"),
    Command("up", "up", "run workers and the web server, and restart what ends"),
    Command("worker", "worker", "run jobs"),
    Command("web", "web", "serve the HTTP API and the dashboard"),
    Command("mcp", "mcp", "serve tools to an AI assistant, by the Model Context Protocol"),
    Command("enqueue", "enqueue", "enqueue one job"),
    Command("run", "run", "run a task now, in this process; or work off what is ready, once"),
    Command("status", "status", "how it stands: jobs, queues, workers, and what needs a person"),
    Command("health", "health", "which queues and workers are healthy, and why not; exit status 6 if not all are"),
    Command(
        "uptime", "uptime", "for how much of the time each queue had a worker that could work, and the error budget"
    ),
    Command("scale-hint", "scale", "how many workers are needed, for whoever starts them"),
    Command("top", "top", "watch it live"),
    Command("jobs", "jobs", "list, show, explain, cancel, retry and remove jobs"),
    Command("bulk", "bulk", "change all jobs that match, with a preview, progress and an undo"),
    Command("customers", "customers", "jobs and costs by customer; pause, throttle and resume one"),
    Command("tasks", "tasks", "runs, failures, wait time and duration of each task, the slowest first"),
    Command("views", "saved_views", "list, save and delete the saved views of the dashboard"),
    Command("why", "why", "why a routine, a schedule or a job does not run, or when it will"),
    Command("flows", "flows", "list and watch durable flows, emit their events, check them before a deploy"),
    Command("batches", "batches", "list batches, and show how far one is"),
    Command("lines", "order_lines", "list lines of jobs with one order key; retry, skip or release their head"),
    Command("dead", "dead", "list, show, retry, resolve and remove dead letters"),
    Command("queues", "queues", "list, pause, resume, drain and purge queues"),
    Command("routines", "routines", "list routines, and trigger, enable, disable, pause, resume and backfill them"),
    Command("schedules", "schedules", "add, change, list and delete schedules at run time, and steer them"),
    Command("limits", "limits", "list, set, pause and resume limits that jobs share by name and key"),
    Command("breakers", "breakers", "list circuit breakers, and open, close and reset them"),
    Command("webhooks", "webhooks", "tell others of what happens: add, test, rotate and disable webhooks, send again"),
    Command("costs", "costs", "what jobs have consumed, by task, model, tenant and day"),
    Command("budgets", "budgets", "list, set, lift and forget what may be spent in a day"),
    Command("workers", "workers", "list, drain and stop workers"),
    Command("leases", "leases", "list the jobs that are held now, with their leases"),
    Command("recover", "recover", "give back the jobs of workers whose lease has lapsed"),
    Command("tokens", "tokens", "list, make and revoke tokens of the HTTP API"),
    Command("audit", "audit", "what people did, who and why"),
    Command("cluster", "cluster", "keep the store on three machines, and see how they are"),
    Command("migrate", "migrate", "bring the store's schema to this version"),
    Command("keys", "keys", "make an encryption key, see which are in use, and rotate them"),
    Command("backup", "backup", "copy the store into a folder, beside running workers"),
    Command("doctor", "doctor", "check the store, the host and the jobs, and say what to do"),
    Command("completion", "completion", "print the completion script of a shell"),
    Command("version", "version", "print the version"),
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
