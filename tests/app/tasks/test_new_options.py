"""A new option fails these tests until it is decided whether flow steps and routines support it."""

from relet.app.tasks.options import CallSpec, TaskOptions, TaskSpec
from relet.app.tasks.routine import RoutineOptions
from relet.work.flows.prepare import STEP_OPTIONS

NEEDS_A_JOB = {
    *("queue", "needs", "limits", "breaker"),
    *("unique", "on_conflict", "debounce_us", "max_wait_us", "rerun", "order", "order_on_dead"),
    *("delay_us", "run_at", "after", "on_dep_failure", "tx", "idempotency_key"),
    *("executor", "memory_bytes", "cpu_us", "at_most_once", "on_failure", "on_cancel"),
    *("flow", "idle_us", "chunk", "is_adapted", "ignores_timeout", "external_timeout_us"),
}
"""The fields whose promise `flow.step` cannot keep, because it calls the function directly."""

NOT_FOR_ROUTINES = {
    "customer",
    "fair_by",
    *("unique", "on_conflict", "debounce", "max_wait", "rerun", "order", "order_on_dead"),
    *("searchable", "expires"),
}


def test_each_option_is_either_allowed_or_refused_in_a_flow_step():
    fields = {*TaskSpec.__struct_fields__, *CallSpec.__struct_fields__}

    assert fields - set(STEP_OPTIONS) == NEEDS_A_JOB, (
        "flow.step refuses a task that has the new option. If a step can obey or ignore it, add it to STEP_OPTIONS in "
        "work/flows/prepare.py. Otherwise add it to NEEDS_A_JOB."
    )
    assert fields >= set(STEP_OPTIONS)


def test_each_task_option_is_either_offered_to_routines_or_left_out():
    assert TaskOptions.__annotations__.keys() - RoutineOptions.__annotations__.keys() == NOT_FOR_ROUTINES, (
        "@app.routine lacks the new option. Add it to RoutineOptions and Routine, or else to NOT_FOR_ROUTINES."
    )
