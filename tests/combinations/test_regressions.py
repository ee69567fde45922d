"""Short sequences that once broke an invariant. Leaving the block also checks that every job ends."""

import pytest

from relet.errors import Refused, UniqueConflict
from tests.combinations.calls import call
from tests.combinations.sequences import Stage


def test_job_still_runs_after_a_duplicate_enqueue_assigns_it_a_tenant(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("first", task="limited", unique="key1"))
        play.enqueue(call("second", task="limited", unique="key1", rerun=True, fair_by="{customer}"))
        play.work()

        assert [job.info.result for job in play.model.known_jobs()] == ["second"]


def test_replacing_a_job_does_not_block_later_jobs_with_its_order_key(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("head", unique="key1", order="line1"), call("next", order="line1"))
        play.enqueue(call("replacement", unique="key1", on_conflict="replace"))
        play.work()

        assert play.model.unfinished() == []


def test_ordered_job_is_not_left_waiting_for_an_already_cancelled_parent(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("parent"))
        play.cancel("parent")
        play.enqueue(call("child", order="line1", after=["parent"]), tx="app")
        play.work()

        assert play.model.unfinished() == []


def test_job_reassigned_to_another_customer_uses_the_limit_of_that_customer(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("first", task="limited", unique="key1"))
        play.enqueue(call("merged", task="limited", customer="bob", unique="key1", rerun=True))
        play.enqueue(call("other", task="limited", customer="bob"))

        assert [job.info.state for job in play.model.known_jobs()] == ["ready", "waiting"]


def test_job_that_a_duplicate_changes_in_a_transaction_counts_once_against_its_rate(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("first", task="rated", unique="key1"))
        merged = call("merged", task="rated", customer="bob", unique="key1", rerun=True)
        play.enqueue(merged, call("other", task="rated", customer="cy"), tx="own")
        play.harness.maintain()
        play.observe()

        assert [job.info.state for job in play.model.known_jobs()] == ["ready", "ready"]


@pytest.mark.slow
def test_deadlock_between_two_flows_is_broken_by_failing_one_job(stage: Stage):
    """The child of each flow needs the unique key of the other flow."""
    with stage.player() as play:
        play.enqueue(
            call("first", task="flow", unique="key1", children=[call("child1", task="flow", unique="key2")]),
            call("second", task="flow", unique="key2", children=[call("child2", task="flow", unique="key1")]),
        )
        play.work()

        assert sum("neither would finish" in (job.info.error or "") for job in play.model.known_jobs()) == 1


def test_retrying_a_dead_job_is_refused_if_it_would_deadlock_with_a_flow(stage: Stage):
    """The job would be queued behind a flow that has the same order key and waits for the job."""
    with stage.player() as play:
        play.enqueue(call("failed", does="reject", order="line1", order_on_dead="continue"))
        child = call("child", after=["failed"], on_dep_failure="hold")
        play.enqueue(call("flow", task="flow", order="line1", children=[child]))
        play.work()
        play.retry("failed")

        assert "relet lines release line1" in str(play.refusal)


@pytest.mark.slow
def test_bulk_retry_does_not_create_a_deadlock_between_two_flows(stage: Stage):
    with stage.player() as play:
        play.enqueue(*(call(key, does="reject", order=key, order_on_dead="continue") for key in ("line1", "line2")))
        for key, other in (("line1", "line2"), ("line2", "line1")):
            child = call(f"child {key}", after=[other], on_dep_failure="hold")
            play.enqueue(call(f"flow {key}", task="flow", order=key, children=[child]))
        play.work()
        play.retry_all()

        assert sum(job.is_dead for job in play.model.known_jobs()) == 1


@pytest.mark.slow
def test_flow_retry_is_refused_if_it_would_deadlock_with_its_child_job(stage: Stage):
    with stage.player() as play:
        grandchild = call("grandchild", order="line1")
        play.enqueue(
            call("flow", task="flow", order="line1", children=[call("child", task="flow", children=[grandchild])])
        )
        for _ in range(4):
            play.work()
            play.advance(5)
        play.retry("child")
        play.work()
        play.retry("flow")

        assert "cannot be retried: it would wait for job" in str(play.refusal)


def test_cancelled_job_does_not_block_the_next_job_in_line(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("parent", queue="other"))
        play.enqueue(call("head", does="snooze", order="line1"))
        play.start()
        play.cancel("head")
        play.enqueue(call("next", order="line1", after=["parent"]))


def test_flow_cannot_be_deleted_while_its_undo_job_is_waiting_to_start(stage: Stage):
    """The undo job waits for another job with the same order key."""
    with stage.player() as play:
        play.enqueue(call("flow", task="flow", order="line1", order_on_dead="continue", does="fail", max_attempts=1))
        play.enqueue(call("next", order="line1", delay=20))
        play.work()
        play.undo_flow("flow")
        play.delete("flow")

        assert "because it is being undone" in str(play.refusal)


def test_duplicate_enqueue_adds_its_dependencies_to_the_existing_job(stage: Stage):
    """The queue is shared fairly between tenants."""
    with stage.player() as play:
        play.enqueue(call("tenant", fair_by="{customer}"), call("parent"))
        play.enqueue(call("first", unique="key1"), call("duplicate", unique="key1", after=["parent"]))

        assert play.model.jobs[play.model.ids["first"]].info.state == "waiting"


def test_duplicate_that_moves_a_job_to_another_queue_leaves_no_job_stuck(stage: Stage):
    """The other queue is shared fairly between tenants."""
    with stage.player() as play:
        play.enqueue(call("tenant", queue="other", fair_by="{customer}"))
        play.enqueue(call("first", unique="key1"), call("plain"))
        play.enqueue(call("merged", queue="other", unique="key1", rerun=True))
        play.enqueue(call("later"), call("last"))
        play.work()

        assert play.model.unfinished() == []


@pytest.mark.slow
def test_job_of_a_paused_customer_runs_once_it_is_moved_to_another_customer(stage: Stage):
    """Both calls use the same unique key, so the second updates the existing job."""
    with stage.player() as play:
        play.enqueue(call("first", unique="key1"))
        play.hold_customer("ann")
        play.enqueue(call("same customer", unique="key1", rerun=True))
        assert [job.info.state for job in play.model.known_jobs()] == ["scheduled"]

        play.enqueue(call("other customer", customer="bob", unique="key1", rerun=True), tx="own")
        play.work()

        assert [job.info.result for job in play.model.known_jobs()] == ["other customer"]


def test_undoing_a_bulk_cancel_merges_jobs_that_share_a_unique_key(stage: Stage):
    """The merged job has the tags of the newer job."""
    with stage.player() as play:
        newer = call("newer", unique="key1", tags={"colour": "red"}, after=["older"], on_dep_failure="run")
        play.enqueue(call("older", unique="key1"), newer)
        play.bulk("action", "cancel", queue="default")
        play.undo_bulk("action")

        assert [job.info.tags for job in play.model.unfinished()] == [{"colour": "red"}]


@pytest.mark.slow
@pytest.mark.parametrize("has_child", [False, True])
def test_cancelling_a_job_does_not_hide_a_deadlock(stage: Stage, has_child: bool):
    """The first job is a flow whose child would have to run after the third job, so the child must be refused."""
    duplicate = {"task": "flow", "unique": "key1", "on_dep_failure": "run"}
    with stage.player() as play:
        play.enqueue(call("first", children=[call("child", order="line1")], **duplicate))
        play.enqueue(call("head", order="line1", delay=20), call("second", after=["first"], **duplicate))
        play.enqueue(call("third", after=["second"], order="line1", **duplicate))
        if has_child:
            play.enqueue(call("dependent", after=["second"]))
        play.cancel("second")
        play.work()

        assert "neither would finish" in play.model.jobs[play.model.ids["first"]].info.error


def test_retry_is_refused_when_a_dependent_job_holds_the_same_unique_key(stage: Stage):
    """The dependent job now waits only for an earlier job with its order key."""
    after_first = {"order": "line1", "after": ["first"], "on_dep_failure": "run"}
    with stage.player() as play:
        play.enqueue(call("first", does="reject", unique="key1"))
        play.enqueue(call("head", **after_first), call("duplicate", unique="key1", **after_first))
        play.work(1)
        play.retry("first")

        assert isinstance(play.refusal, UniqueConflict)


def test_batch_counts_a_job_that_is_cancelled_while_being_enqueued(stage: Stage):
    """The batch's other job replaces a job on which the skipped job indirectly depends."""
    with stage.player() as play:
        play.batch("first", call("replaced", task="limited", unique="key1"))
        play.batch("second", call("between", after=["first"]))
        replacement = call("replacement", task="limited", unique="key1", on_conflict="replace")
        play.batch("third", call("skipped", after=["second"]), replacement)
        play.work()

        assert play.app.batches[play.model.ids["third"]].progress().cancelled == 1


@pytest.mark.parametrize("behind_another_job", [False, True])
def test_dead_flow_can_be_undone_while_another_job_waits_for_it(stage: Stage, behind_another_job: bool):
    """The waiting job has the same order key as the flow, so it must not get ahead of the undo."""
    with stage.player() as play:
        play.enqueue(call("flow", task="flow", does="fail", order="line1", order_on_dead="continue"))
        flow = play.app.job(play.model.ids["flow"])
        while flow.state != "dead":
            play.work()
            play.advance(60)
        if behind_another_job:
            play.enqueue(call("head", order="line1"))
        play.enqueue(call("dependent", order="line1", after=["flow"], on_dep_failure="hold"))
        play.undo_flow("flow")
        assert play.refusal is None
        play.work()

        play.retry("flow")

        assert "because it was undone" in str(play.refusal)


@pytest.mark.parametrize("does", ["sleep", "reject"])
def test_rerunning_the_undo_job_of_a_flow_is_refused(stage: Stage, does: str):
    with stage.player() as play:
        play.enqueue(call("flow", task="flow", does=does))
        play.work()
        play.again("undo")

        assert isinstance(play.refusal, Refused)
        assert play.app.bulk.start("again", task="flow.undo").done == 0


@pytest.mark.parametrize("parent", ["member", "batch"])
def test_undoing_the_deletion_of_a_dead_job_also_restores_its_pruned_parent(stage: Stage, parent: str):
    with stage.player() as play:
        play.batch("batch", call("member"))
        play.enqueue(call("child", does="reject", after=[parent]))
        play.work()
        play.bulk("deletion", "delete", state="dead")
        play.prune()
        play.undo_bulk("deletion")

        assert play.app.job(play.model.ids["member"]).result() == "member"


def test_job_that_has_accepted_a_failure_waits_for_the_retry_with_its_unique_key(stage: Stage):
    """Once `held` is cancelled, only the unique key keeps `last` from starting beside the retried job."""
    with stage.player() as play:
        play.enqueue(call("first", does="reject", unique="key1"))
        play.start()
        play.enqueue(call("held", unique="key1", rerun=True, after=["first"], on_dep_failure="hold"))
        play.enqueue(call("last", unique="key1", after=["first", "held"], on_dep_failure="run"))
        play.finish()
        play.work()

        play.retry("first")
        assert play.refusal is None
        play.cancel("held")

        assert {job.name: job.info.state for job in play.model.unfinished()} == {"first": "ready", "last": "waiting"}


def test_head_of_a_line_can_be_retried_although_a_merged_duplicate_has_given_up_on_it(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("head", does="reject", unique="key1", order="line1"))
        play.enqueue(call("second", order="line1"), call("holder", unique="key1", after=["second"]))
        play.enqueue(call("last", unique="key1", after=["holder"]), call("merged", unique="key1", after=["head"]))
        play.work()
        play.retry("head")

        assert play.refusal is None


def test_two_dead_jobs_do_not_prevent_each_others_retry(stage: Stage):
    """The unique key of each dead job is held by a job that waits behind the other dead job."""
    with stage.player() as play:
        play.enqueue(call("a", does="reject", unique="key1", order="line1"))
        play.enqueue(call("b", does="reject", unique="key2", order="line2"))
        play.work()
        play.enqueue(call("like a", unique="key1", order="line2"), call("like b", unique="key2", order="line1"))
        play.retry("a")

        assert play.refusal is None


def test_restored_job_goes_ahead_of_its_own_descendant(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("head", does="reject", order="line1"), call("child", order="line1", after=["head"]))
        play.enqueue(call("grandchild", after=["child"]))
        play.work()
        play.enqueue(call("late", order="line1", after=["grandchild"]))
        play.retry("head", dependents=True)

        assert play.refusal is None


def test_retry_is_refused_if_a_restored_job_would_queue_behind_its_own_descendant(stage: Stage):
    """The job `retried` is older than `child`, but has joined the end of the line, behind `late`."""
    with stage.player() as play:
        play.enqueue(call("retried", does="reject", order="line1", order_on_dead="continue"))
        play.enqueue(call("head", does="reject", order="line1"), call("child", order="line1", after=["head"]))
        play.enqueue(call("grandchild", after=["child"]))
        play.work()
        play.enqueue(call("late", order="line1", after=["grandchild"]))
        play.retry("retried")
        play.retry("head", dependents=True)

        assert "would wait for a job that waits for it" in str(play.refusal)


def test_interrupted_job_that_passes_its_deadline_behind_a_limit_ends_as_interrupted(stage: Stage):
    with stage.player() as play:
        play.enqueue(call("pay", task="once", deadline=3))
        play.start()
        play.crash()
        play.prioritize("pay")
        play.advance(4)
        play.harness.end_late_jobs("default", play.app.jobs.list()[0].priority)

        assert [letter.reason for letter in play.app.dead.list()] == ["interrupted"]
