"""Test writing the step records of several flows in one transaction."""

import pytest
from msgspec.structs import replace

from relet.job.job import Flag
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.port.flows import Recorded, StepRecord
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo
from tests.store.beds import Bed
from tests.store.helpers import news

ME = b"m" * 16


@pytest.mark.parametrize("tries", [0, 1], ids=["the short way", "the long way"])
def test_saving_several_flow_steps_at_once_returns_one_result_per_step(bed: Bed, tries: int):
    store = bed.open()
    store.enqueue(news(3, task="t"))
    store.open_session(SessionInfo(ME, "w", "test", 1, (), ("t",), ()), 10**9)
    claims = store.turn(ME, (), JobUpdates(), ClaimRequest(3, (Lane(*store.ranks(())[0]),), ("t",))).claims
    overtaken, cancelled, usual = (claim.job_id for claim in claims)
    store.cancel(cancelled, "not wanted", "ann", 10**9)

    def turn(*asked: tuple[bytes, int, str], value: str = "7") -> list[Recorded]:
        rows = [
            StepRow(job, 1, "pay", key, 1, StepKind.STEP, StepState.DONE, tries=tries, value=value)
            for job, _, key in asked
        ]
        records = [StepRecord(epoch, row, first=True) for row, (_, epoch, _) in zip(rows, asked, strict=True)]
        return list(store.turn(ME, (), JobUpdates(records=records), None).recorded)

    answers = turn((usual, 1, "a"), (overtaken, 0, "b"), (bytes(16), 1, "c"), (cancelled, 1, "d"), (usual, 1, "e"))
    turn((usual, 1, "a"), value="8")

    assert [one.row and one.row.key for one in answers] == ["a", None, None, "d", "e"]
    assert [one.cancel for one in answers] == [None, None, None, "not wanted", None]
    stored = [row for job in (overtaken, cancelled, usual) for row in store.insights.steps(job)]
    assert all(row.ended_at for row in stored)
    told = [replace(one.row, ended_at=None) for one in answers if one.row]
    assert {replace(row, ended_at=None) for row in stored} == set(told)
    assert bed.rows("select flags from relet.running order by job_id") == [(0,), (Flag.FLOW,), (Flag.FLOW,)]
    assert bed.rows("select count(*) from relet.flow") == [(2,)]
