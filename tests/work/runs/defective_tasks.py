"""Tasks that make Relet's own code raise while it ends their runs. Child processes import this module."""

import logging
import sys

from relet import App, Breaker, Flow, Retry, Snooze

app = App("sqlite:///:memory:")


class RefusesChecks(type):
    def __instancecheck__(cls, instance):
        raise TypeError("cannot tell, password=hunter2")


class Unmatchable(Exception, metaclass=RefusesChecks):
    pass


UNMATCHABLE = Retry(2, first=0, on=(Unmatchable,))


def decline() -> None:
    raise ConnectionError("declined")


in_thread = app.task(name="in_thread", retry=UNMATCHABLE)(decline)
only_once = app.task(name="only_once", retry=UNMATCHABLE, at_most_once=True)(decline)
gives_up = app.task(
    name="gives_up", retry=Retry(2, first=0, give_up_on=(ConnectionError,)), breaker=Breaker(only=(Unmatchable,))
)(decline)
exits_in_backoff = app.task(name="exits_in_backoff", retry=Retry(2, backoff=sys.exit, cap=1))(decline)

without_policy = app.task(name="without_policy", retry=Retry(2))(decline)
object.__setattr__(without_policy._spec.retry, "outage", "many")


@app.task(retry=UNMATCHABLE)
async def on_loop() -> None:
    decline()


@app.task(retry=UNMATCHABLE, executor="process")
def in_child() -> None:
    decline()


@app.task
def in_step(flow: Flow) -> None:
    flow.step(in_thread.call())


class Later(Snooze):
    def __init__(self, delay):
        self.delay_us = delay


@app.chunk_task(size=2, retry=1)
def in_chunk(items: list[int]) -> None:
    raise ExceptionGroup("declined", [Later(None), Later(1)])


@app.task(executor="process")
def logs_in_child() -> None:
    logging.getLogger("defective").error("look")


@app.task
def healthy() -> None:
    pass
