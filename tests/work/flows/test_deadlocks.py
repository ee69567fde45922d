"""Maintenance ends a deadlock between a flow and its child job that the enqueue could not see."""

from uuid import UUID

import pytest

from relet import App, Flow
from relet.maintain.repair import RepairWaiting
from relet.testing import Harness
from tests.store.beds import Bed


@pytest.mark.parametrize(
    ("awaited_flows", "cancelled"),
    [({}, []), ({0: 1}, []), ({1: 1}, [1]), ({0: 0, 2: 2}, [0, 2]), ({0: 1, 1: 0}, [0])],
    ids=["no cycle", "waits for another flow", "own flow", "two cycles", "one cycle through two flows"],
)
def test_deadlock_repair_cancels_only_child_jobs_that_depend_on_their_own_flow(
    app: App, t: Harness, bed: Bed, awaited_flows: dict[int, int], cancelled: list[int]
):
    @app.task
    def part(n: int) -> None: ...

    @app.task
    def whole(flow: Flow, n: int) -> None:
        flow.run(part.options(after=[parent], on_dep_failure="run").call(n))

    parent = part.options(delay="1h").enqueue(-1)
    flows = [whole.enqueue(n) for n in range(3)]
    t.run_until_idle()
    children = [t.assert_enqueued(part, n=n) for n in range(3)]
    for child, flow in awaited_flows.items():  # Only concurrent enqueues can create these dependencies.
        child_id, flow_id = bed.literal(children[child].id.bytes), bed.literal(flows[flow].id.bytes)
        bed.rows(f"update relet.edge set parent_id = {flow_id} where child_id = {child_id}")
        bed.rows(f"update relet.waiting set told = 0 where job_id = {child_id}")
    events = []

    RepairWaiting(lambda **_: None, lambda name, job: events.append((name, UUID(job)))).run(bed.open())
    t.run_until_idle(skip_ahead=True)

    assert events == [("job.deadlocked", children[n].id) for n in cancelled]
    assert [flow.info().state for flow in flows] == ["dead" if n in cancelled else "succeeded" for n in range(3)]
    assert all("waited for its own flow" in flows[n].info().error for n in cancelled)
