"""Copy the README's figures from the page of benchmarks. This measures nothing."""

import re

from benchmarks.peers import everyday_systems as systems
from benchmarks.peers.ratios import ROWS
from tests.support.pages import FIGURES, README, between_marks, table_rows


def headlines() -> str:
    """Return the README's table, and the sentence about the disk on which it was measured."""
    atomic_rate = table_rows(FIGURES, "ratios")[ROWS["atomic"].title][0].removesuffix(" jobs/s")
    flush_time, *_ = re.findall(r"flushed to disk, which takes ([\d.]+ ms)", FIGURES.read_text("utf-8"))
    lines = [
        "| | Each job | Jobs a second from a backlog | Single enqueues a second | Median time until a job starts |",
        "|---|---|---|---|---|",
        _empty_job_row(systems.RELET.title),
        f"| {systems.ATOMIC_RELET.title}, PostgreSQL | writes one row | {atomic_rate} | not measured | not measured |",
        # Celery runs on Relet as the README shows it, and on the broker that confirms each enqueue as Relet does.
        _empty_job_row(systems.HOSTED_CELERY.title),
        _empty_job_row(systems.CELERY_ON_RABBITMQ.title),
        "",
        f"A flush to this disk took {flush_time}. Every commit waits for one, so expect less from a slower disk.",
    ]
    return "\n".join(lines)


def _empty_job_row(title: str) -> str:
    _, _, enqueues, backlog, start, _ = table_rows(FIGURES, "everyday")[title]
    return f"| {title} | does nothing | {backlog} | {enqueues} | {start.split()[0]} ms |"


def write_headlines() -> None:
    """Replace the table in the README."""
    between_marks(README, headlines(), "headlines")


if __name__ == "__main__":
    write_headlines()
