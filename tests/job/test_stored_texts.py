"""Pin the texts that stores of earlier releases hold, and by which Relet decides what to do."""

from pathlib import Path

import relet.store
from relet.job import stored_texts

RELEASED = {
    "AUTOMATIC": "relet",
    "DECLARED_BY_WEB": "relet web",
    "DUE": "due",
    "KEPT_UP": "kept up",
    "TRIAL": "trial after failures",
    "BACKFILL_PREFIX": "made up for by ",
    "QUEUE_CLOSED": "its queue was closed",
    "FAILED_RUNS_PREFIX": "its last ",
    "PAUSED": "it is paused by ",
    "UNEXPLAINED": ", who did not say why, nor until when",
    "IDLE": "no worker is there, and no job waits",
    "NEWER_CODE_PREFIX": "it waits for a worker with newer code",
    "UNSERIALISABLE_PREFIX": "result not serialisable",
    "RESULT_PREFIX": "It returned:\n",
    "SENTRY_NOTE": "Handed to Sentry",
    "PROVIDER_ERROR_NOTE": "Provider error: ",
    "BREAKER_OPEN": "breaker {name} is open",
    "KEY_HELD": "unique key {key!r} is held by job {holder}",
    "DEPENDENCY_SKIPPED": "skipped: its dependency {parent} {outcome}",
    "DEPENDENCY_IS_DEAD": "is dead",
    "STORE_MOVED_PREFIX": "This store was closed by relet move",
    "NODE_STARTING": "has not compared its clock with another node yet",
}


def test_no_stored_text_is_reworded_or_added():
    texts = {name: text for name, text in vars(stored_texts).items() if name.isupper() and isinstance(text, str)}

    assert texts == RELEASED


def test_sql_of_schedules_uses_the_same_texts():
    sql = (Path(relet.store.__file__).parent / "sql/schedules.sql").read_text()

    for text in (stored_texts.AUTOMATIC, stored_texts.KEPT_UP, stored_texts.FAILED_RUNS_PREFIX):
        assert f"'{text}'" in sql
