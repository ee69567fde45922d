"""A doubtful value keeps working and is logged once. A wrong guess gets a hint in its error."""

from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from relet import App, Breaker, Flow, Limit, Retry
from relet.errors import PayloadError
from relet.testing import Harness
from tests.values.plausible import SOON
from tests.work.flows.conftest import one_engine

LATER = datetime.fromtimestamp(SOON, UTC)


def ship(order: int = 1, **extra: object) -> None: ...


def arrive(eta: int, **extra: object) -> None: ...


DOUBTFUL: dict[str, Callable[[App], object]] = {
    "expires='1d1h'": lambda app: app.task(expires="1h")(ship).options(delay="1d").enqueue(),
    "deadline='11m'": lambda app: app.task(ship).options(deadline="1m", at=LATER).enqueue(),
    "expires='3m'": lambda app: app.task(expires="1m", unique="{order}", debounce="2m")(ship).enqueue(),
    "expires='11m'": lambda app: app.enqueue_by_name("elsewhere", {}, expires="1m", at=LATER),
    "unique='{order}'": lambda app: app.task(unique="input.order")(ship),
    "f'{order}'": lambda app: app.task(ship).options(idempotency_key="private:{order}"),
    "retry=3": lambda app: app.task(retry=True, at_most_once=True)(ship),
    "cap='8h'": lambda app: app.task(retry=Retry(first="1h"))(ship),
    "outage=10": lambda app: app.task(retry=Retry(outage=True))(ship),
    "per='{order}'": lambda app: app.task(limits=[Limit("api", rate="5/s", per="minute")])(ship),
    "max=4": lambda app: app.task(retry=Retry(backoff=[1, 5, 30]))(ship),
    "only=(OSError": lambda app: app.breaker("stripe", Breaker(only="OSError")),
    "breaker=True is ignored": lambda app: app.queue("mail", breaker=True),
    "once for each task": lambda app: app.on_dead(["ship", "arrive"]),
    "names one queue": lambda app: app.task(queue="mail,default")(ship),
    "'mail default' names": lambda app: app.worker(queues="mail default"),
    "'default:5' names": lambda app: app.worker(queues="default:5"),
    "mail=5,default": lambda app: app.worker(queues='["mail", "sms"]'),
    "pause(until='10m')": lambda app: app.queues["mail"].pause("10m"),
    "resume()": lambda app: app.schedules.upsert("a", app.task(ship).call(), every="1h").pause("10m"),
    "use cron": lambda app: app.routine(every="1d", tz="Europe/Oslo")(ship),
    "schedule of elsewhere: tz": lambda app: app.schedules.upsert_by_name("a", "elsewhere", {}, every=60, tz=UTC),
    "options(delay=…)": lambda app: app.task(ship).enqueue(countdown=60),
    "options(at=…)": lambda app: app.task(ship).enqueue(eta="tomorrow"),
    "runs at once": lambda app: app.task(ship).options(delay="1h")(),
    "args={}": lambda app: app.jobs.cancel(task="doubtful", args={}),
}


@one_engine
@pytest.mark.parametrize("advice", DOUBTFUL)
def test_doubtful_value_is_logged_once(app: App, t: Harness, caplog, advice: str):
    DOUBTFUL[advice](app)
    DOUBTFUL[advice](app)

    (message,) = caplog.messages
    assert advice in message
    assert "private" not in message


@one_engine
def test_intended_values_are_not_logged(app: App, t: Harness, caplog):
    task = app.task(expires="1h", unique="nightly-order", queue="default mail")(ship)
    task.options(delay="1d").options(expires="2d").enqueue()
    task.options(unique="order:17", order="17", fair_by="order.eu", idempotency_key='{"order": 1}').enqueue()
    task.options(timeout=10**9, deadline=2**31)()
    app.worker(queues="default mail,tenant:5")
    app.task(retry=Retry(backoff=[1, 5, 30]), max_attempts=4)(arrive).enqueue(eta=5)
    for retry in (Retry(2, first="1h"), Retry(first="1h", backoff="fixed"), Retry(first="1h", cap="1d")):
        app.task(retry=retry, breaker=Breaker(cool=0.5))(arrive)
    app.task(retry=Retry(4, backoff=[1, 5, 30]), max_attempts=1)(arrive)
    app.task(retry=True, at_most_once=True, max_attempts=3)(arrive)
    app.schedules.upsert_by_name("local", "elsewhere", {}, cron="0 6 * * *", tz="Europe/Oslo")
    app.schedules.upsert_by_name("daily", "elsewhere", {}, every="1d")
    app.queues["mail"].pause("503")
    app.queues["mail"].pause("10m", until="10m")

    assert caplog.messages == []


@one_engine
def test_step_in_a_loop_is_logged_once(app: App, t: Harness, caplog):
    @app.task
    def order(flow: Flow) -> None:
        for n in range(3):
            flow.step(ship, name=f"ship-{n}", retry=Retry(first="1h"))

    order.enqueue()
    t.run_until_idle()

    assert len(caplog.messages) == 1


GUESSES: dict[str, Callable[[App], object]] = {
    "backoff='fixed'": lambda app: Retry(backoff=2),
    "raise Reject": lambda app: app.task(retry_on=OSError),
    "app.schedules.upsert": lambda app: app.routine(every="1h", args=[1]),
    "tx=…": lambda app: app.task(ship).options(session=object()),
    r"options\(tx=…\)": lambda app: app.task(name="a")(lambda: None).enqueue(connection=object()),
    "app.enqueue_many": lambda app: app.task(ship).enqueue_many,
    "Jobs has no 'get'": lambda app: app.jobs.get,
    "ship.aenqueue": lambda app: app.task(ship).enqueue_async,
    r"app.job\(id\)": lambda app: app.get_job,
}


@pytest.mark.parametrize("hint", GUESSES)
def test_wrong_guess_gets_a_hint(app: App, hint: str):
    with pytest.raises((TypeError, AttributeError, PayloadError), match=hint):
        GUESSES[hint](app)
