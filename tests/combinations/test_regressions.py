"""Short sequences that once broke an invariant. Leaving the block also checks that every job ends."""

from tests.combinations.calls import call
from tests.combinations.sequences import Stage


def test_limited_job_still_runs_after_a_duplicate_with_a_tenant_is_merged_into_it(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("first", task="limited", unique="key1"))
        play.enqueue(call("second", task="limited", unique="key1", rerun=True, fair_by="{customer}"))
        play.work()

        assert [job.info.result for job in play.model.known_jobs()] == ["second"]


def test_test_harness_runs_later_ordered_jobs_after_the_first_is_replaced_by_a_duplicate(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("head", unique="key1", order="line1"), call("next", order="line1"))
        play.enqueue(call("replacement", unique="key1", on_conflict="replace"))
        play.work()

        assert play.model.unfinished() == []


def test_ordered_job_with_a_cancelled_parent_does_not_stay_unfinished_in_the_test_harness(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("parent"))
        play.cancel("parent")
        play.enqueue(call("child", order="line1", after=["parent"]), tx="app")
        play.work()

        assert play.model.unfinished() == []


def test_job_takes_a_slot_under_its_new_limit_key_after_a_duplicate_changes_its_arguments(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("first", task="limited", unique="key1"))
        play.enqueue(call("merged", task="limited", customer="bob", unique="key1", rerun=True))
        play.enqueue(call("other", task="limited", customer="bob"))

        assert [job.info.state for job in play.model.known_jobs()] == ["ready", "waiting"]


def test_one_of_two_workflows_fails_when_each_waits_for_the_unique_key_of_the_other(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(
            call("first", task="flow", unique="key1", children=[call("child1", task="flow", unique="key2")]),
            call("second", task="flow", unique="key2", children=[call("child2", task="flow", unique="key1")]),
        )
        play.work()

        assert sum("neither would finish" in (job.info.error or "") for job in play.model.known_jobs()) == 1


def test_retry_is_refused_if_the_job_would_run_after_a_flow_that_waits_for_it(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("failed", does="reject", order="line1", order_on_dead="continue"))
        child = call("child", after=["failed"], on_dep_failure="hold")
        play.enqueue(call("flow", task="flow", order="line1", children=[child]))
        play.work()
        play.retry("failed")

        assert "relet lines release line1" in str(play.refusal)


def test_bulk_retry_does_not_make_two_flows_wait_for_each_other(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(*(call(key, does="reject", order=key, order_on_dead="continue") for key in ("line1", "line2")))
        for key, other in (("line1", "line2"), ("line2", "line1")):
            child = call(f"child {key}", after=[other], on_dep_failure="hold")
            play.enqueue(call(f"flow {key}", task="flow", order=key, children=[child]))
        play.work()
        play.retry_all()

        assert sum(job.is_dead for job in play.model.known_jobs()) == 1


def test_flow_is_not_retried_if_its_child_has_begun_to_wait_for_it(stage: Stage):
    with stage.players() as (play,):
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


def test_harness_continues_ordered_jobs_after_the_first_is_cancelled_while_it_runs(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("parent", queue="other"))
        play.enqueue(call("head", does="snooze", order="line1"))
        play.start()
        play.cancel("head")
        play.enqueue(call("next", order="line1", after=["parent"]))


def test_flow_whose_undo_waits_for_its_order_key_is_reported_as_being_undone(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("flow", task="flow", order="line1", order_on_dead="continue", does="fail", max_attempts=1))
        play.enqueue(call("next", order="line1", delay=20))
        play.work()
        play.undo_flow("flow")
        play.delete("flow")

        assert "because it is being undone" in str(play.refusal)


def test_job_in_a_fair_queue_waits_for_the_parent_of_a_duplicate_in_the_same_call(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("tenant", fair_by="{customer}"), call("parent"))
        play.enqueue(call("first", unique="key1"), call("duplicate", unique="key1", after=["parent"]))

        assert play.model.jobs[play.model.ids["first"]].info.state == "waiting"


def test_plain_job_can_be_enqueued_behind_a_job_that_was_merged_from_a_fair_queue(stage: Stage):
    with stage.players() as (play,):
        play.enqueue(call("tenant", queue="other", fair_by="{customer}"))
        play.enqueue(call("first", unique="key1"), call("plain"))
        play.enqueue(call("merged", queue="other", unique="key1", rerun=True))
        play.enqueue(call("later"), call("last"))
        play.work()

        assert play.model.unfinished() == []
