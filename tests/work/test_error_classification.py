"""Test how a worker classifies store errors: unknown outcome, nothing written, bad data, or defect."""

import psycopg
import pytest

from relet.errors import (
    Contended,
    NotFound,
    OutcomeUnknown,
    Refused,
    SchemaMismatch,
    SettingsError,
    StoreError,
    StoreFull,
    StoreUnavailable,
    Unstorable,
)
from relet.store.postgres.connection import translate
from relet.work.claiming.actions import Failure
from relet.work.connection import classify_error


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (OutcomeUnknown("x"), Failure.UNKNOWN),
        *((kind("x"), Failure.NOTHING) for kind in (StoreUnavailable, StoreFull, Contended, SchemaMismatch)),
        (Unstorable("x"), Failure.DATA),
        (ValueError("a value that the driver cannot bind"), Failure.DATA),
        (OverflowError("int too large to convert"), Failure.DATA),
        (StoreError("x"), Failure.DEFECT),
        *((kind("x"), Failure.DEFECT) for kind in (MemoryError, OSError, RuntimeError, KeyError, AssertionError)),
        *((kind("x"), Failure.DEFECT) for kind in (SettingsError, NotFound, Refused)),
    ],
)
def test_store_error_is_classified_by_exception_type(error: Exception, failure: Failure) -> None:
    assert classify_error(error) is failure


@pytest.mark.parametrize(
    ("state", "failure"),
    [
        *((state, Failure.DATA) for state in ("22001", "22003", "22021", "22P02", "22P05", "54000")),
        *(
            (state, Failure.DEFECT)
            for state in ("XX000", "XX001", "0A000", "P0001", "23514", "23505", "21000", "22012")
        ),
        *((state, Failure.NOTHING) for state in ("26000", "42501", "53400", "58030", "40001")),
    ],
)
def test_only_data_related_sqlstates_are_classified_as_bad_data(state: str, failure: Failure) -> None:
    error = psycopg.errors.lookup(state)("injected")
    assert classify_error(translate(error, "postgresql://somewhere", committing=False)) is failure
