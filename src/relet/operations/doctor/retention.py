"""The check of `relet doctor` for workers that disagree about how long history is kept."""

from __future__ import annotations

from shlex import quote

from relet.formats.duration import format_us
from relet.operations.doctor.findings import DoctorInput, Findings, note
from relet.rules.retention import WorkerRetention, in_force, longest


def check_retention(context: DoctorInput) -> Findings:
    """Name each `keep_…` setting for which one worker makes the store keep history longer than another asks."""
    workers = in_force(context.store.recorded_retention(), context.now)
    running_first = sorted(workers, key=lambda row: (row.ended_at is not None, row.worker))
    for setting, kept_us in longest(workers).by_setting.items():
        periods = [(row.retention.by_setting[setting], row) for row in running_first]
        if shorter := [(us, row) for us, row in periods if 0 < us < kept_us]:
            keeper = next(row for us, row in periods if us == kept_us)
            shorter_us, other = shorter[0]
            message = (
                f"{setting} is {format_us(kept_us)} for {_describe(keeper, context.now)}, and {format_us(shorter_us)} "
                f"for {_describe(other, context.now)}; the longer period holds for all queues"
            )
            retired = f"if that worker is retired: relet workers forget {quote(keeper.worker)}"
            yield note(
                "retention", message, f"give all workers the same {setting}" if keeper.ended_at is None else retired
            )


def _describe(row: WorkerRetention, now: int) -> str:
    queues = f"queues {', '.join(sorted(row.queues))}" if row.queues else "all queues"
    exited = "" if row.ended_at is None else f"; exited {format_us(max(0, now - row.ended_at))} ago"
    return f"worker {row.worker} ({queues}{exited})"
