"""The systems that run everyday work with their default settings, and their variants."""

from __future__ import annotations

from dataclasses import replace

from benchmarks.peers.systems import Store, System


def _system(project: str, title: str, store: Store, consumer: str = "") -> System:
    runtime = "relet" if project == "relet" else "python"
    adapter = f"everyday_{project}"
    return System(f"{project}-{store}", title, runtime, store, adapter, "", "", (project,), tuple(consumer.split()))


def _variant(system: System, title: str, adapter: str) -> System:
    consumer = tuple(adapter if word == system.adapter else word for word in system.consumer)
    return replace(system, title=title, adapter=adapter, consumer=consumer)


RELET = _system("relet", "Relet, PostgreSQL", "postgresql", "relet worker -A everyday_relet")
RELET_ON_SQLITE = _system("relet", "Relet, SQLite", "sqlite", "relet worker -A everyday_relet")
PGQUEUER = _system("pgqueuer", "PGQueuer", "postgresql")
CELERY = _system("celery", "Celery, Redis", "redis", "celery -A everyday_celery worker")
DRAMATIQ = _system("dramatiq", "Dramatiq, Redis", "redis", "dramatiq everyday_dramatiq")

CELERY_WITH_RESULTS = _variant(CELERY, "Celery with results, Redis", "everyday_celery_results")
DURABLE_CELERY = replace(
    _variant(CELERY, "Celery with `acks_late`, Redis with `appendfsync always`", "everyday_celery_durable"),
    server_flags=("--appendfsync", "always"),
)
CELERY_ON_RABBITMQ = replace(
    _variant(CELERY, "Celery, RabbitMQ with publisher confirms", "everyday_celery_confirmed"),
    name="celery-rabbitmq",
    store="rabbitmq",
)
ADAPTED_CELERY = _variant(RELET, "Celery on Relet, PostgreSQL", "adapted_celery")
ADAPTED_CELERY_WITH_RESULTS = _variant(RELET, "Celery on Relet with results, PostgreSQL", "adapted_celery_results")
HOSTED_CELERY = replace(
    RELET,
    title="Celery's own worker on Relet, PostgreSQL",
    adapter="hosted_celery",
    consumer=("celery", "-A", "hosted_celery", "worker"),
    variables=(("CELERY_LOADER", "relet.contrib.celery:Loader"), ("RELET_URL", "{url}")),
)
LATE_HOSTED_CELERY = _variant(HOSTED_CELERY, "Celery's own worker on Relet with `acks_late`", "hosted_celery_late")
HOSTED_CELERY_WITH_RESULTS = _variant(
    HOSTED_CELERY, "Celery's own worker on Relet with results, PostgreSQL", "hosted_celery_results"
)

RELET_32 = replace(RELET, consumer=(*RELET.consumer, "--slots", "32"))
PGQUEUER_32 = replace(PGQUEUER, variables=(("BENCH_CONCURRENCY", "32"),))
DRAMATIQ_32 = replace(DRAMATIQ, consumer=(*DRAMATIQ.consumer, "--processes", "2", "--threads", "16"))
ATOMIC_RELET = replace(_variant(RELET, "Atomic task on Relet", "atomic_relet"), name="atomic-relet")
ATOMIC_DBOS = System("atomic-dbos", "DBOS", "python", "postgresql", "atomic_dbos", "", "", ("dbos",))
RELET_0_3 = replace(RELET, name="relet-0-3", title="Relet 0.3.0", commit="bab6b5c0")


def with_children(celery: System, count: int, *, round_trip_ms: float = 0) -> System:
    """Return a Celery system whose worker has this concurrency, and whose server is this far away."""
    return replace(celery, consumer=(*celery.consumer, "-c", str(count)), round_trip_ms=round_trip_ms)


def grown(*, names: int = 1, queues: int = 1) -> System:
    """Return Relet on PostgreSQL, with an application that has this many task names and queues."""
    system = _variant(RELET, f"Relet (task names: {names:,}, queues: {queues:,})", "grown_relet")
    return replace(system, variables=(("BENCH_NAMES", str(names)), ("BENCH_QUEUES", str(queues))))
