"""`/metrics`, in the Prometheus text format or in OpenMetrics.

Counters come from totals that workers accumulate in the store, so they survive restarts and are the same on every
server. Labels hold the names of queues, tasks, workers, limits, circuit breakers, schedules and language models. No
label identifies a single job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from relet.errors import UsageError
from relet.operations.demand import DemandSnapshot
from relet.operations.problems.find import MAX_PER_KIND, SUMMARY, find_problems
from relet.operations.problems.kinds import Kind, Problem
from relet.operations.problems.snapshot import Snapshot, read_snapshot
from relet.operations.registry import BY_NAME
from relet.records.queues import QueueInfo
from relet.rules.costs.costs import decimal_of
from relet.rules.limits.breaker import BreakerState
from relet.rules.monitoring.alerts import DEFAULT_ALERT_AFTER_US, RANKS
from relet.rules.monitoring.health import Rules
from relet.rules.monitoring.run_stats import BOUNDS_US, DurationHistogram, RunResult
from relet.rules.schedules.schedule import ScheduleKind
from relet.rules.webhooks.webhook import TASK
from relet.runtime.clock import SECOND
from relet.runtime.version import __version__
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.metrics.costs import ALL_TIME
from relet.store.port.metrics import CostFilter, RunStatsTotal
from relet.store.port.problems import StuckReason
from relet.store.port.rows import BreakerRow, QueueRow, ScheduleRow, SessionRow
from relet.store.port.store import Store
from relet.web.auth import Auth
from relet.web.request_pool import RequestPool
from relet.web.rising import Rising

EVENT_COUNTERS = {
    "relet_claims": ("job.claimed", "Jobs claimed by workers."),
    "relet_lease_renewals": ("lease.renewed", "Leases that were renewed."),
    "relet_leases_lost": ("session.lost", "Workers that lost their lease, or could not renew it in time."),
    "relet_reclaims": ("session.reclaimed", "Lost workers whose jobs were reclaimed."),
    "relet_fenced_writes": ("job.fenced", "Run results refused because another worker had claimed the job."),
    "relet_ratelimit_delayed": ("limit.delayed", "Times that a worker hit the rate limit of a queue."),
}
"""Maps the name of each counter metric to (the event that it counts, its help text)."""

MAX_SAMPLES = 10_000
"""The maximum number of samples that are exported for one metric."""


BREAKER_STATES = (BreakerState.CLOSED, BreakerState.HALF_OPEN, BreakerState.OPEN)
"""Circuit breaker states in the order of their gauge values: 0, 1 and 2."""


def exposition(
    store: Store,
    rules: Rules,
    accept: str = "",
    rising: Rising | None = None,
    url: str = "",
    alert_after_us: int = DEFAULT_ALERT_AFTER_US,
    databases: Sequence[ApplicationDatabase] = (),
    *,
    all_schedules: bool = True,
) -> tuple[bytes, str]:
    """Return the metrics as (body, content type). `accept` is the request's Accept header, which selects the format.

    Pass a connection from `app.open_store()` as `store`, and `app.settings.health_rules` as `rules`.

    `rising` remembers earlier counter values, so that counters do not decrease after a database failover, for example.
    Pass the same object on every call. If the store's `url` is given, the store's cluster nodes are checked too.

    With `all_schedules=False`, a schedule that was added at run time has series only while it has a problem.
    """
    encode, content_type = choose_encoder(accept)
    rising = Rising() if rising is None else rising
    with rising.lock:
        read = metrics(store, rules, url, alert_after_us, databases, all_schedules=all_schedules)
        families = list(rising.adjust(limit_samples(read)))
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Snapshot(families))
    return encode(registry), content_type


def limit_samples(families: Iterable[Metric]) -> Iterator[Metric]:
    """Truncate each metric to `MAX_SAMPLES`, and add a gauge with the number of samples that were dropped.

    Any user who may enqueue jobs can create any number of queue names. Each name becomes a series, which Prometheus
    keeps for a long time.
    """
    dropped = 0
    for metric in families:
        samples = metric.samples
        keep_count = MAX_SAMPLES
        while 0 < keep_count < len(samples) and _series(samples[keep_count]) == _series(samples[keep_count - 1]):
            keep_count -= 1  # Keep either all buckets of a histogram or none.
        dropped += len(samples[keep_count:])
        del samples[keep_count:]
        yield metric
    yield GaugeMetricFamily("relet_samples_left_out", "Samples dropped by the size limit.", value=dropped)


def _series(sample: Sample) -> dict[str, str]:
    return {name: value for name, value in sample.labels.items() if name != "le"}


class _Snapshot(Collector):
    """A Prometheus collector that returns metrics which were read in advance."""

    def __init__(self, families: list[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def metrics(
    store: Store,
    rules: Rules,
    url: str = "",
    alert_after_us: int = DEFAULT_ALERT_AFTER_US,
    databases: Sequence[ApplicationDatabase] = (),
    *,
    all_schedules: bool = True,
) -> Iterator[Metric]:
    """Yield all metrics, using a few bounded queries."""
    insights = store.insights
    now = store.now()
    sums = insights.run_stats_totals()
    yield from _run_metrics(sums)
    yield from _event_metrics(insights.event_counts())
    outlook = DemandSnapshot.of(store)
    yield from _queue_metrics(outlook.queues, now)
    yield from _held_metrics(outlook.queues, now)
    yield _scaling_metric(outlook)
    yield from _worker_metrics(insights.sessions())
    yield from _breaker_metrics(insights.breakers(), now)
    yield from _health_metrics(store, rules)
    yield from _webhook_metrics(sums)
    yield from _model_metrics(store)
    queues = [QueueInfo.of(row) for row in outlook.queues]
    snapshot = read_snapshot(
        store, url, queues=queues, schedules=MAX_SAMPLES, alert_after_us=alert_after_us, databases=databases
    )
    yield from problem_metrics(snapshot, all_schedules=all_schedules)
    info = GaugeMetricFamily("relet_build_info", "The Relet version of this server.", labels=["version"])
    info.add_metric([__version__], 1)
    yield info


# ── Counters and histograms of finished runs ──
def _run_metrics(sums: Iterable[RunStatsTotal]) -> Iterator[Metric]:
    jobs = CounterMetricFamily(
        "relet_jobs", "Finished runs, and jobs that ended without a run.", labels=["queue", "task", "outcome"]
    )
    wait = HistogramMetricFamily(
        "relet_job_wait_seconds", "How long jobs were ready before they were claimed.", labels=["queue", "task"]
    )
    run = HistogramMetricFamily("relet_job_run_seconds", "How long runs took.", labels=["queue", "task"])
    for row in sums:
        for outcome in RunResult:
            jobs.add_metric([row.queue, row.task, outcome.value], row.figure.of(outcome))
        for family, times in ((wait, row.figure.wait), (run, row.figure.run)):
            family.add_metric([row.queue, row.task], _buckets(times), times.total_us / SECOND)
    yield from (jobs, wait, run)


def _buckets(times: DurationHistogram) -> list[tuple[str, float]]:
    """Return the cumulative histogram buckets as (upper bound in seconds, count)."""
    cumulative = 0
    buckets = list[tuple[str, float]]()
    for bound, count in zip([*(f"{us / SECOND}" for us in BOUNDS_US), "+Inf"], times.buckets, strict=True):
        cumulative += count
        buckets.append((bound, cumulative))
    return buckets


def _event_metrics(counts: dict[str, int]) -> Iterator[Metric]:
    for name, (event, help_text) in EVENT_COUNTERS.items():
        yield CounterMetricFamily(name, help_text, value=counts.get(event, 0))


def _webhook_metrics(sums: Iterable[RunStatsTotal]) -> Iterator[Metric]:
    family = CounterMetricFamily("relet_webhook_deliveries", "Finished webhook delivery attempts.", labels=["outcome"])
    total: Counter[RunResult] = Counter()
    for row in sums:
        if row.task == TASK:
            total.update({outcome: row.figure.of(outcome) for outcome in RunResult})
    for outcome, count in total.items():
        family.add_metric([outcome.value], count)
    yield family


def _model_metrics(store: Store) -> Iterator[Metric]:
    cost_filter = CostFilter(ALL_TIME, 0, 1, by=("model", "kind"))
    tokens = CounterMetricFamily("relet_llm_tokens", "Language model tokens used.", labels=["model", "kind"])
    dollars = CounterMetricFamily("relet_llm_cost_dollars", "Language model cost in USD.", labels=["model"])
    cost: Counter[str] = Counter()
    for row in store.insights.spent(cost_filter):
        if row.unit == "tokens":
            tokens.add_metric([row.model, row.kind.removesuffix("_tokens")], float(decimal_of(row.total)))
        elif row.unit == "USD" and row.model:
            cost[row.model] += row.total
    for model, total in cost.items():
        dollars.add_metric([model], float(decimal_of(total)))
    yield from (tokens, dollars)


# ── Gauges of the current state ──
def _queue_metrics(rows: Iterable[QueueRow], now: int) -> Iterator[Metric]:
    jobs = GaugeMetricFamily("relet_queue_jobs", "Jobs by state, counted up to 100,000.", labels=["queue", "state"])
    oldest = GaugeMetricFamily(
        "relet_queue_oldest_seconds", "How long the oldest ready job has been ready.", labels=["queue"]
    )
    max_wait = GaugeMetricFamily("relet_queue_max_wait_seconds", "How long a job may wait.", labels=["queue"])
    dead = GaugeMetricFamily("relet_dead_jobs", "Unresolved dead letters, up to 100,000.", labels=["queue"])
    paused = GaugeMetricFamily("relet_queue_paused", "1 if the queue is paused.", labels=["queue"])
    for row in rows:
        for state in ("ready", "running", "scheduled", "waiting"):
            jobs.add_metric([row.name, state], getattr(row, state))
        oldest.add_metric([row.name], 0 if row.oldest_ready_at is None else max(0, now - row.oldest_ready_at) / SECOND)
        if row.max_wait_us:
            max_wait.add_metric([row.name], row.max_wait_us / SECOND)
        dead.add_metric([row.name], row.dead)
        paused.add_metric([row.name], int(row.paused_at is not None))
    yield from (jobs, oldest, max_wait, dead, paused)


def _held_metrics(rows: Iterable[QueueRow], now: int) -> Iterator[Metric]:
    labels = ["queue", "cause", "name"]
    jobs = GaugeMetricFamily("relet_queue_held_jobs", "Jobs that are due but held back, up to 100,000.", labels=labels)
    oldest = GaugeMetricFamily(
        "relet_queue_held_oldest_seconds", "How long the oldest of these jobs has been held back.", labels=labels
    )
    for row in rows:
        for held in row.held:
            jobs.add_metric([row.name, held.cause, held.name], held.jobs)
            oldest.add_metric([row.name, held.cause, held.name], max(0, now - held.since) / SECOND)
    yield from (jobs, oldest)


def _scaling_metric(outlook: DemandSnapshot) -> Metric:
    wanted = GaugeMetricFamily("relet_workers_wanted", "Workers needed to clear the backlog in time.", labels=["queue"])
    for hint in outlook.hints():
        wanted.add_metric([hint.queue or ""], hint.wanted)
    return wanted


def _worker_metrics(rows: Iterable[SessionRow]) -> Iterator[Metric]:
    workers = GaugeMetricFamily("relet_workers", "Workers that have not exited, by state.", labels=["state"])
    slots = GaugeMetricFamily("relet_slots", "Maximum concurrent jobs of a live worker.", labels=["worker"])
    busy = GaugeMetricFamily("relet_slots_busy", "Jobs that a worker is running now.", labels=["worker"])
    by_state: Counter[str] = Counter({"live": 0, "standby": 0, "draining": 0, "lapsed": 0})
    by_worker: dict[str, list[int]] = {}
    for row in rows:
        by_state["lapsed" if not row.live else "draining" if row.verb else "standby" if row.standby else "live"] += 1
        if row.live:  # Sum by worker name, because two processes may have the same name.
            counts = by_worker.setdefault(row.worker, [0, 0])
            counts[0] += row.slots
            counts[1] += row.held
    for state, count in by_state.items():
        workers.add_metric([state], count)
    for worker, (slot_count, held) in by_worker.items():
        slots.add_metric([worker], slot_count)
        busy.add_metric([worker], held)
    yield from (workers, slots, busy)


def _breaker_metrics(rows: Iterable[BreakerRow], now: int) -> Iterator[Metric]:
    states = GaugeMetricFamily(
        "relet_breaker_state", "0: closed, 1: half-open, 2: open (blocks all calls).", labels=["name"]
    )
    for row in rows:
        states.add_metric([row.name], BREAKER_STATES.index(row.status.state(now)))
    yield states


def _health_metrics(store: Store, rules: Rules) -> Iterator[Metric]:
    report = store.insights.health_report(rules, cap=0)
    queues = GaugeMetricFamily("relet_queue_healthy", "1 if a queue is healthy.", labels=["queue"])
    for queue in report.queues:
        queues.add_metric([queue.name], int(queue.health.standing.healthy))
    yield GaugeMetricFamily("relet_healthy", "1 if the whole system is healthy.", value=int(report.verdict.healthy))
    yield queues


# ── HTTP route ──
def routes(pool: RequestPool, auth: Auth) -> list[Route]:
    """Return the `/metrics` route, which requires permission for `status.show`."""
    rising = Rising()

    async def scrape(request: Request) -> Response:
        await auth.authorize(request, BY_NAME["status.show"])
        accept = request.headers.get("accept", "")
        rules = pool.app.settings.health_rules
        schedules = request.query_params.get("schedules", "all")
        if schedules not in ("all", "problems"):
            raise UsageError("The parameter schedules of /metrics must be 'all' or 'problems'.")
        cache_key = "metrics", choose_encoder(accept)[1], schedules
        text, content_type = await pool.run_shared(
            cache_key,
            lambda store: exposition(
                store,
                rules,
                accept,
                rising,
                pool.app.settings.url,
                pool.app.settings.alert_after_us,
                pool.app._databases,
                all_schedules=schedules == "all",
            ),
        )
        return Response(text, headers={"content-type": content_type})

    return [Route("/metrics", scrape)]


# ── Problems, schedules, the undoing of flows, and jobs stuck behind an earlier job ──


MAX_BLOCKED_LINES = 100


def problem_metrics(snapshot: Snapshot, *, all_schedules: bool = True) -> Iterator[Metric]:
    """Yield metrics for the detected problems, and for some of their counts. See `exposition` for `all_schedules`."""
    problems = find_problems(snapshot)
    counts = GaugeMetricFamily("relet_problems", "Problems that relet status lists.", labels=["severity"])
    for severity in RANKS:
        counts.add_metric([severity], sum(problem.severity == severity for problem in problems))
    each = GaugeMetricFamily("relet_problem", "1 for each current problem.", labels=["kind", "subject", "severity"])
    for problem in problems:
        each.add_metric([problem.kind, problem.subject, problem.severity], 1)
    yield from (counts, each)
    rows = snapshot.facts.schedules
    yield from _schedule_metrics(rows if all_schedules else _routines_and_troubled(rows, problems), snapshot.now)
    lines = snapshot.store.insights.lines(limit=MAX_BLOCKED_LINES, blocked=True)
    yield GaugeMetricFamily("relet_lines_blocked", "Order keys that a dead job blocks, up to 100.", value=len(lines))
    for name, reason, help_text in (
        ("relet_undos_failed", StuckReason.FAILED_UNDO, "Flows whose undo has failed, up to 1,000."),
        ("relet_flows_held", StuckReason.HELD_FLOW, "Dead flows that are neither finished nor undone, up to 1,000."),
    ):
        yield GaugeMetricFamily(name, help_text, value=sum(group.jobs for group in snapshot.facts.stuck[reason]))


def _routines_and_troubled(rows: Sequence[ScheduleRow], problems: Sequence[Problem]) -> list[ScheduleRow]:
    """Return the routines, and a few schedules for each kind of problem, so that the alert rules still fire."""
    effects = [effect for problem in problems for effect in problem.effects]
    troubled: set[str] = set()
    for kind in (Kind.SCHEDULE_FAILING, Kind.SCHEDULE_OVERDUE):
        names = [one.subject for one in (*problems, *effects) if one.kind is kind and one.subject != SUMMARY]
        troubled.update(names[:MAX_PER_KIND])
    return [row for row in rows if row.definition.kind is ScheduleKind.ROUTINE or row.definition.name in troubled]


def _schedule_metrics(rows: Sequence[ScheduleRow], now: int) -> Iterator[Metric]:
    def gauge(name: str, help_text: str) -> GaugeMetricFamily:
        return GaugeMetricFamily(name, help_text, labels=["schedule"])

    success = gauge("relet_schedule_last_success_timestamp_seconds", "When a run last succeeded, or 0 if none has.")
    disabled = gauge("relet_schedule_disabled", "1 if repeated failures have disabled a routine or schedule.")
    failures = gauge("relet_schedule_failures", "Consecutive runs that ended in the dead letters.")
    overdue = gauge("relet_schedule_overdue_seconds", "How long a due run has not been enqueued.")
    for row in rows:
        labels = [row.definition.name]
        success.add_metric(labels, (row.success_at or 0) / SECOND)
        disabled.add_metric(labels, int(row.disabled_at is not None))
        failures.add_metric(labels, row.failures)
        due_at = None if row.dormant else row.due_at
        overdue.add_metric(labels, max(0, now - (due_at or now)) / SECOND)
    yield from (success, disabled, failures, overdue)
