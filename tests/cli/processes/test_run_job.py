"""Test `relet run --job`, which calls a task with what a dead or cancelled job has stored."""

import logging
import sys
from importlib import import_module

import pytest

from relet import chain
from tests.support.waiting import until

SOURCE = """
import logging
from contextvars import ContextVar
from datetime import date
from relet import App, Context, Flow, Limit

app = App({url!r})
tenant = ContextVar("tenant", default="none")
calls = []
is_fixed = False

@app.around_enqueue
def send_tenant(enqueue):
    enqueue.headers["tenant"] = "acme"
    yield

@app.around_run
def restore_tenant(ctx):
    tenant.set(ctx.headers["tenant"])
    yield

@app.task(retry=1, limits=[Limit("bank", concurrency=5)])
def charge(ctx: Context, day: date, password: str) -> dict:
    ctx.limits["bank"]
    calls.append((day, password, tenant.get(), ctx.idempotency_key))
    print("charging")
    logging.getLogger("shop").warning("with password=%s", password)
    if not is_fixed:
        raise OSError(f"refused password={{password}}")
    return {{"password": password, "year": day.year}}

@app.task(retry=1)
async def add(ctx: Context, a: int, b: int) -> int:
    assert is_fixed or a == 1
    return a + b + len(ctx.parents)

@app.task(retry=1)
def order(flow: Flow) -> None:
    raise OSError("no stock")
"""
SECRET = "open-sesame"


@pytest.fixture
def shop(cli, fresh_modules, tmp_path, shared_url, monkeypatch):
    (tmp_path / "tasks.py").write_text(SOURCE.format(url=shared_url))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "tasks", raising=False)
    module = import_module("tasks")
    yield module
    module.app.close()


def ended(shop, job):
    with shop.app.worker():
        until(lambda: job.state.ended)
    return job


def charge(shop):
    return shop.charge.enqueue(shop.date(2030, 1, 31), SECRET)


def test_task_is_called_as_its_job_was_and_the_job_is_unchanged(cli, shop):
    job = ended(shop, charge(shop))
    before = job.info(), job.attempts
    shop.is_fixed = True
    ran = cli("run", "--job", job.id.hex[-12:], "--json")
    assert (ran.status, ran.json["result"]["year"]) == (0, 2030)
    assert shop.calls == 2 * [(shop.date(2030, 1, 31), SECRET, "acme", str(job.id))]
    assert "Its effects are real" in ran.err
    assert SECRET not in ran.out + ran.err
    assert (job.info(), job.attempts) == before


def test_job_that_another_job_has_enqueued_is_called_with_its_key(cli, shop):
    parent = shop.app.task(name="parent")(lambda: str(charge(shop).id))
    job = ended(shop, shop.app.job(ended(shop, parent.enqueue()).result()))
    cli("run", "--job", str(job.id))
    first, second = (key for *_, key in shop.calls)
    assert first == second != str(job.id)


def test_failure_prints_the_traceback_and_the_log_without_secrets(cli, shop, monkeypatch):
    job = charge(shop)
    job.cancel()
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(logging.root, "level", logging.root.level)
    ran = cli("run", "--job", str(job.id))
    assert (ran.status, job.state) == (1, "cancelled")
    assert "in charge" in ran.err
    assert "shop: with password=" in ran.err
    assert SECRET not in ran.out + ran.err


def test_job_in_another_state_is_refused(cli, shop):
    ready = charge(shop)
    assert cli("run", "--job", str(ready.id)).status == 4
    assert not shop.calls
    succeeded = ended(shop, shop.add.enqueue(1, 1))
    assert cli("run", "--job", str(succeeded.id)).status == 4
    assert cli("run", "--job", str(ready.id), "charge").status == 2


def test_job_of_a_chain_gets_the_previous_result_if_there_is_one(cli, shop):
    _, dead, cancelled = chain(shop.add.call(1, 1), shop.add.partial(10), shop.add.partial(100)).enqueue()
    ended(shop, cancelled)
    shop.is_fixed = True
    assert cli("run", "--job", str(dead.id)).out == "13\n"
    refused = cli("run", "--job", str(cancelled.id))
    assert refused.status == 4
    assert "previous result" in refused.err


def test_flow_and_unknown_task_are_refused(cli, shop):
    flow = ended(shop, shop.order.enqueue())
    assert f"relet dead retry {flow.id}" in cli("run", "--job", str(flow.id)).err
    assert "is a flow" in cli("run", "order").err
    foreign = shop.app.enqueue_by_name("other.charge", {})
    foreign.cancel()
    assert "does not declare the task other.charge" in cli("run", "--job", str(foreign.id)).err
