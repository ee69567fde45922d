from relet import Cancel, Reject, Retry, Snooze
from relet.contrib.django import policy
from relet.contrib.django.framework import base

task = base.task


@task(backend="retrying")
def fail_without_policy():
    raise ValueError("always")


@task(backend="retrying")
@policy(retry=1)
def fail_with_one_attempt():
    raise ValueError("always")


@task(backend="retrying")
@policy(timeout="1m")
def fail_with_timeout():
    raise ValueError("always")


@task(takes_context=True)
@policy(retry=Retry(2, "fixed", first="1h"))
def fail_once(context):
    if context.attempt == 1:
        raise ValueError("the first time")


@task(takes_context=True, priority=7, queue_name="reports")
def describe(context, first=None, second=None):
    result = context.task_result
    return [result.task.priority, result.task.queue_name, result.backend, result.args, result.kwargs]


@task
def end_with(outcome):
    raise {"cancel": Cancel("not needed"), "reject": Reject("bad input"), "snooze": Snooze("1h")}[outcome]


@task
@policy(deadline="1m")
def urgent():
    pass


@task
def divide(a, b):
    return a / b


@task
async def divide_later(a, b):
    return a / b


@task
def delegate():
    return divide.enqueue(8, 2).return_value
