"""Check how the status replies of three nodes are combined into the cluster's health report."""

import ast
from datetime import date, timedelta
from itertools import product
from pathlib import Path

import pytest
from msgspec.structs import replace

from relet.records.cluster import ClusterHealth
from relet.store.cluster import node_status
from relet.store.cluster.config import Cluster, Config
from relet.store.cluster.node_status import Advice, build_status_report
from relet.store.cluster.obstacles import Obstacle, next_step
from relet.store.cluster.peers import NodeStatus

EXPIRES = date(2040, 1, 1)
CLUSTER = Cluster(Path("/srv/cluster.toml"), Config("0a", ("a", "b", "c"), "data", EXPIRES, ""))
FOLLOWS = NodeStatus(has_majority=True, head=20, applied=20, synced=17)
LEADS = replace(FOLLOWS, is_leader=True)
ALONE = replace(FOLLOWS, has_majority=False)
NO_ETCD = replace(ALONE, obstacle="cannot keep its etcd running", is_etcd_down=True)


def health(*found: NodeStatus, days_left: int = 61) -> ClusterHealth:
    return ClusterHealth.of(build_status_report(CLUSTER, dict(enumerate(found, 1)), {}, EXPIRES - timedelta(days_left)))


@pytest.mark.parametrize(
    ("found", "is_healthy", "summary"),
    [
        ((FOLLOWS, LEADS, FOLLOWS), True, "3 of 3 nodes, b leads: any one may fail"),
        ((LEADS, FOLLOWS), True, "2 of 3 nodes, a leads: no further one may fail"),
        ((LEADS, FOLLOWS, replace(FOLLOWS, synced=None)), True, "3 of 3 nodes, a leads: none may fail"),
        ((LEADS, FOLLOWS, ALONE), True, "3 of 3 nodes, a leads: none may fail"),
        ((FOLLOWS, FOLLOWS, FOLLOWS), False, "3 of 3 nodes: no leader"),
        ((replace(LEADS, obstacle="is full"), ALONE), False, "2 of 3 nodes, a leads: no node accepts writes"),
        ((replace(LEADS, has_space_alarm=True), FOLLOWS), False, "2 of 3 nodes, a leads: no node accepts writes"),
        ((LEADS, FOLLOWS, replace(ALONE, has_space_alarm=True)), True, "3 of 3 nodes, a leads: none may fail"),
        ((LEADS, FOLLOWS, NO_ETCD), True, "2 of 3 nodes, a leads: no further one may fail"),
        ((ALONE, NO_ETCD, NO_ETCD), False, "1 of 3 nodes: no majority"),
        ((LEADS,), False, "1 of 3 nodes: no majority"),
        ((), False, "0 of 3 nodes: no majority"),
    ],
)
def test_the_health_summary_reports_whether_the_cluster_can_survive_another_node_failure(
    found: tuple[NodeStatus, ...], is_healthy: bool, summary: str
):
    report = health(*found)

    assert (report.is_healthy, report.summary) == (is_healthy, summary)
    assert (report.may_fail, report.has_leader) == ("any one" in summary, "leads" in summary)


def test_replication_lag_is_measured_against_the_newest_log_entry_on_any_node():
    assert [node.lag for node in health(replace(LEADS, head=25, synced=25), FOLLOWS).nodes] == [0, 8, None]


def test_the_health_report_suggests_a_command_to_run_for_a_missing_or_diverged_node():
    hashed = replace(FOLLOWS, compared=9, digest="x")

    assert health(LEADS, hashed, replace(hashed, compared=5, digest="y")).advice == ()
    assert "relet cluster compare" in health(LEADS, hashed, replace(hashed, digest="y")).advice[0]
    assert "relet cluster replace 3" in health(LEADS, FOLLOWS).advice[0]
    assert "init --from /srv/data/0a-1/copy.db" in health(ALONE).advice[-1]
    assert "valid until 2040-01-01" in health(LEADS, FOLLOWS, FOLLOWS, days_left=60).advice[0]


@pytest.mark.parametrize("kind", Obstacle)
def test_health_report_suggests_a_fix_for_every_reason_that_a_node_can_refuse_writes(kind: Obstacle):
    step = next_step(kind, CLUSTER, 3)
    assert health(LEADS, FOLLOWS, replace(FOLLOWS, obstacle="has failed", next_step=step)).advice == (step,)


ONLY_WAITING = {Advice.CATCHING_UP, Advice.ELECTION}
"""The kinds of advice that only ask the operator to wait. They last a moment, so no test can rely on seeing them."""


def test_every_fix_that_the_health_report_suggests_is_tested_on_a_real_cluster():
    tests = Path(__file__).parents[2]
    followed = {
        ast.unparse(call.args[1])
        for file in (*tests.glob("store/cluster/test_*.py"), tests / "upgrade/test_cluster.py")
        for call in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "advice"
    }
    kinds = {f"{type(kind).__name__}.{kind.name}" for kind in (*Obstacle, *Advice) if kind not in ONLY_WAITING}

    assert kinds - followed == set(), "Provoke each in test_next_steps.py, call advice(), and follow the step."


def test_all_cluster_health_advice_is_defined_in_enums():
    """A sentence that is yielded directly would escape the test above."""
    for node in ast.walk(ast.parse(Path(node_status.__file__).read_bytes())):
        if isinstance(node, ast.Yield):
            step = ast.unparse(node.value)
            assert "Advice." in step or "next_step" in step, f"Add a member to Advice for: {step}"


def test_health_report_explains_that_nodes_are_unreachable_because_their_credentials_expired():
    (step,) = health(days_left=0).advice

    assert "expired on 2040-01-01" in step
    assert "Start node 1" in health(days_left=1).advice[0]


def test_health_report_suggests_a_fix_whenever_the_cluster_has_no_redundancy():
    obstructed = replace(FOLLOWS, obstacle="has a full disk", next_step="Free some space.")
    states = (LEADS, FOLLOWS, ALONE, replace(FOLLOWS, synced=None), obstructed)
    for count in range(4):
        for found in product(states, repeat=count):
            report = health(*found)
            assert bool(report.advice) == (report.may_fail == 0), found


def test_health_report_does_not_suggest_replacing_a_node_without_a_quorum():
    assert "cluster replace" not in str(health(ALONE, ALONE).advice)


def test_health_report_suggests_restoring_from_the_most_up_to_date_replica():
    just_started = NodeStatus(opened_at_entry=21)
    step = health(ALONE, just_started).advice[-1]

    assert "node 2 last. Run `relet cluster init --from /srv/data/0a-2/copy.db a b c` on node 2" in step
