"""`relet import broker` moves the waiting tasks from a real Redis or RabbitMQ. The rehearsals follow the guide."""

import json
import re
import shlex
import signal
import time
from collections import Counter
from contextlib import ExitStack

import celery
import kombu
import pytest

from benchmarks.peers.redis_server import RedisServer
from relet import App
from tests.contrib.celery_adapter.deployment import LOADER
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.support.programs import require_program
from tests.support.waiting import until

pytestmark = pytest.mark.system

APPLICATION = """
import json, os, signal, time
from celery import Celery, chain, chord
from kombu import Exchange, Queue

app = Celery("proj", broker=os.environ["BROKER"], backend=os.environ["BACKEND"])
bus = Exchange("bus", "topic")
app.conf.update(
    accept_content=["json", "pickle"],
    task_queues=[Queue("celery"), Queue("orders", bus, "order.paid"), Queue("audit", bus, "order.paid")],
    task_routes={"proj.mail": {"queue": "mail"}, "billing.*": {"queue": "billing"}},
)
app.conf.update(json.loads(os.environ.get("SETTINGS", "{}")))

@app.task(bind=True)
def work(self, *values, name=None):
    with open("ledger", "a") as ledger:
        ledger.write(json.dumps([name, values, self.request.delivery_info["routing_key"], time.time()]) + "\\n")
    return name

@app.task
def mail(name):
    work.apply(kwargs={"name": name}, routing_key="mail")

@app.task
def invite(customer_id, password, seats): ...

if "ROUTER" in os.environ:
    app.conf.task_routes = [lambda name, *_, **__: {"queue": "chosen"} if name == "proj.mail" else None]

if batches := int(os.environ.get("DIE_AFTER_BATCHES", 0)):
    app.loader
    stored = []

    @app.relet.around_enqueue
    def die(_jobs):
        yield
        stored.append(1)
        if len(stored) == batches:  # The batch is committed, and the broker still has it.
            os.kill(os.getpid(), signal.SIGKILL)
"""


class Switch:
    """An application that can run on its old broker, and on Relet."""

    def __init__(self, path, broker: str, backend: str, url: str) -> None:
        (path / "proj.py").write_text(APPLICATION)
        self.path, self.broker, self.relet = path, broker, App(url)
        self.variables = {"BROKER": broker, "BACKEND": backend, "C_FORCE_ROOT": "1"}
        self._switched = {"CELERY_LOADER": LOADER, "RELET_URL": url}

    def old(self) -> Folder:
        return Folder(self.path, **self.variables)

    def new(self, **variables: str) -> Folder:
        return Folder(self.path, **self.variables, **self._switched, **variables)

    def send(self, code: str, *, switched: bool = False) -> str:
        return (self.new() if switched else self.old()).python("-c", f"from proj import *\n{code}")

    def move(self, *flags: str, status: int = 0) -> tuple[dict, str]:
        """Return the command's JSON, with the queues by name, and the rest of its output."""
        output = self.new().python("-m", "relet", "import", "broker", "-A", "proj", "--json", *flags, status=status)
        report, end = json.JSONDecoder().raw_decode(output, output.index("{\n"))
        return report | {"queues": {each["queue"]: each for each in report["queues"]}}, output[end:]

    def ledger(self) -> list:
        file = self.path / "ledger"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []

    def runs(self) -> Counter:
        return Counter(name for name, *_ in self.ledger())

    def is_idle(self) -> bool:
        counts = self.relet.jobs.counts()
        return not any(counts[state] for state in ("waiting", "scheduled", "ready", "running"))


@pytest.fixture(params=[pytest.param("redis", marks=pytest.mark.smoke), "rabbitmq"])
def broker(request):
    return request.param


@pytest.fixture
def switch(request, broker, tmp_path, shared_url):
    with RedisServer(require_program("redis-server"), tmp_path) as redis:
        url = redis.url if broker == "redis" else request.getfixturevalue("rabbitmq").new_url()
        made = Switch(tmp_path, url, redis.url.removesuffix("0") + "1", shared_url)
        with made.relet:
            yield made


def worker(folder: Folder, *flags: str):
    return folder.running("-m", "celery", "-A", "proj", "worker", "-c", "2", "-l", "INFO", *flags)


def test_killed_move_is_finished_by_the_next_one_with_one_job_for_each_message(switch):
    switch.variables["SETTINGS"] = json.dumps({"broker_transport_options": {"global_keyprefix": "shop:"}})
    switch.send("for n in range(250): work.apply_async(kwargs={'name': n}, task_id=f'id-{n}', priority=n % 2 * 6)")

    command = "-m", "relet", "import", "broker", "-A", "proj", "--yes"
    switch.new(DIE_AFTER_BATCHES="2").python(*command, status=-signal.SIGKILL)
    assert switch.relet.jobs.counts()["ready"] == 200
    report, _ = switch.move("--yes")

    assert report["queues"]["celery"] == {
        "queue": "celery", "found": 150, "moved": 50, "repeats": 100, "left": 0, "refused": {}, "is_foreign": False
    }  # fmt: skip
    assert sorted(job.external_id for job in switch.relet.jobs.walk()) == sorted(f"id-{n}" for n in range(250))


def test_each_message_goes_to_its_own_queue_with_its_arguments_route_and_time(switch):
    switch.send("""
for queue in app.amqp.queues.values(): queue(app.connection_for_write()).declare()
work.apply_async(kwargs={"name": "event"}, exchange=bus, routing_key="order.paid", task_id="event")
work.apply_async(["é"], {"name": "gzip"}, compression="gzip")
work.apply_async([b"x".decode()], {"name": "pickle"}, serializer="pickle")
work.apply_async(["4111 1111"], {"name": "hidden"}, argsrepr="(card)", task_id="hidden")
for name in ("first", "second"): work.apply_async(kwargs={"name": name}, task_id="reused")
work.apply_async(kwargs={"name": "later"}, countdown=3600, task_id="later")
mail.delay("routed")
app.send_task("billing.charge", task_id="foreign")
""")
    report, _ = switch.move("--dry-run")
    found = {name: each["found"] for name, each in report["queues"].items()}
    assert found == {"audit": 1, "billing": 1, "celery": 6, "mail": 1, "orders": 1}
    assert not switch.relet.jobs.list()

    switch.move("--yes")
    jobs = {(job.external_id, job.queue): job for job in switch.relet.jobs.list()}
    assert {("event", "audit"), ("event", "orders"), ("foreign", "billing")} <= jobs.keys()
    assert jobs["later", "celery"].state == "scheduled"
    assert "4111" not in str(jobs["hidden", "celery"].args)

    with worker(switch.new(), "-Q", "celery,mail,orders,audit"):
        until(lambda: len(switch.ledger()) == 8)
    assert sorted(entry[:3] for entry in switch.ledger()) == [
        ["event", [], "order.paid"],
        ["event", [], "order.paid"],
        ["first", [], "celery"],
        ["gzip", ["é"], "celery"],
        ["hidden", ["4111 1111"], "celery"],
        ["pickle", ["x"], "celery"],
        ["routed", [], "mail"],
        ["second", [], "celery"],
    ]


def test_moved_task_is_masked_and_found_by_argument_like_a_direct_one(switch):
    for switched in (False, True):
        switch.send("invite.delay(7, 'hunter2', (1, 2))", switched=switched)
    switch.move("--yes")

    listed = json.loads(switch.new().python("-m", "relet", "jobs", "ls", "--arg", "customer_id=7", "--json"))
    assert [job["args"] for job in listed["jobs"]] == [
        {"customer_id": 7, "password": "[redacted]", "seats": [1, 2]}
    ] * 2


def test_what_cannot_be_moved_stays_in_the_broker_and_is_reported(switch, broker):
    switch.send(
        "work.delay(name='task'); work.apply_async(['s3cret'], serializer='yaml'); work.apply_async(queue='adhoc')"
    )
    with kombu.Connection(switch.broker) as connection:
        connection.Producer().publish({"note": "s3cret"}, routing_key="celery")

    report, advice = switch.move("--yes", status=4)

    assert (report["queues"]["celery"]["moved"], report["queues"]["celery"]["left"]) == (1, 2)
    assert "1 message of queue celery cannot be moved. The message is not a Celery task" in advice
    assert "Refusing to deserialize untrusted content of type yaml" in advice
    assert "s3cret" not in advice + str(report)
    assert ("pass -Q adhoc" if broker == "redis" else "rabbitmqctl list_queues") in advice
    report, _ = switch.move("--yes", "-Q", "adhoc, celery", status=4)
    assert [(each["found"], each["moved"]) for each in report["queues"].values()] == [(1, 1), (2, 0)]


def test_old_worker_that_holds_a_countdown_is_reported(switch, broker):
    switch.send("work.apply_async(countdown=3600)")
    with worker(switch.old(), "-P", "solo"):
        until(lambda: "received" in (switch.path / "1.log").read_text())
        report, advice = switch.move("--yes", status=4)

    assert report["consumers"] > 0
    assert report["unacknowledged"] == (1 if broker == "redis" else None)
    assert "Stop the old workers" in advice
    assert switch.move("--yes")[0]["queues"]["celery"]["moved"] == 1


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_queue_of_another_service_with_a_live_worker_is_moved_only_on_request(switch):
    with kombu.Connection(switch.broker) as connection, connection.SimpleQueue("billing") as service:
        service.consumer.qos(prefetch_count=1)
        switch.send("for _ in range(3): app.send_task('billing.charge')")
        service.get(timeout=30)
        report, advice = switch.move("--yes", status=4)

        assert (report["queues"]["billing"]["moved"], report["queues"]["billing"]["left"]) == (0, 2)
        assert "Queue billing was left alone" in advice
        assert switch.move("--yes", "-Q", "billing", status=4)[0]["queues"]["billing"]["moved"] == 2


def test_queue_of_a_router_function_is_moved_and_an_earlier_revoke_cancels_its_job(switch):
    switch.variables["ROUTER"] = "1"
    switch.send("mail.apply_async(['reminder'], countdown=45 * 86400, task_id='reminder')")
    switch.send("app.control.revoke('reminder')", switched=True)

    switch.move("--yes")

    assert [(job.queue, job.state) for job in switch.relet.jobs.list()] == [("chosen", "cancelled")]


@pytest.mark.parametrize("broker", ["rabbitmq"])
def test_quorum_queue_keeps_what_cannot_be_moved_however_often_the_move_is_repeated(switch):
    arguments = {"x-queue-type": "quorum", "x-single-active-consumer": True, "x-delivery-limit": 2}
    with kombu.Connection(switch.broker) as connection:
        kombu.Queue("strict", queue_arguments=arguments)(connection).declare()
        connection.Producer().publish({"note": "no task"}, routing_key="strict")
    switch.send("for expires in (None, 0.001): work.apply_async(queue='strict', declare=[], expires=expires)")

    reports = [switch.move("--yes", "-Q", "strict", status=4)[0]["queues"]["strict"] for _ in range(5)]

    assert [(each["moved"], sum(each["refused"].values())) for each in reports] == [(1, 1), *[(0, 1)] * 4]


@pytest.mark.skipif(celery.VERSION < (5, 5), reason="older versions have no delay queues")
@pytest.mark.parametrize("broker", ["rabbitmq"])
def test_countdown_in_a_delay_queue_is_reported(switch):
    switch.variables["SETTINGS"] = json.dumps({
        "task_queues": None,
        "task_default_queue_type": "quorum",
        "task_default_exchange_type": "topic",
        "broker_transport_options": {"confirm_publish": True},
    })  # fmt: skip
    with worker(switch.old()):
        until(lambda: "ready." in (switch.path / "0.log").read_text())
    switch.send("work.apply_async(countdown=3600); work.delay()")

    report, advice = switch.move("--yes", status=4)

    assert (report["delayed"], report["queues"]["celery"]["moved"]) == (1, 1)
    assert "Its delay queues hold 1 countdown" in advice


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("variables", "status", "message"),
    [
        ({"BROKER": "redis://:s3cret@127.0.0.1:1"}, 5, "has failed"),
        ({"BROKER": "memory://"}, 2, "only from RabbitMQ or Redis"),
        ({"RELET_URL": ""}, 2, "no store is named"),
    ],
)
def test_move_refuses_a_missing_broker_or_store(tmp_path, variables, status, message):
    (tmp_path / "proj.py").write_text(APPLICATION)
    usual = {"BROKER": "memory://", "BACKEND": "relet", "CELERY_LOADER": LOADER, "RELET_URL": "sqlite:///jobs.db"}
    folder = Folder(tmp_path, **{name: text for name, text in (usual | variables).items() if text})

    output = folder.python("-m", "relet", "import", "broker", "-A", "proj", "--yes", status=status)

    assert message in output
    assert "s3cret" not in output


def printed(start: str, **values: str) -> list[str]:
    """Return the arguments for Python that run the guide's last command with this beginning."""
    guide = (ROOT / "docs" / "how-to" / "celery.md").read_text().partition("## Leave the old broker")[2]
    *_, command = re.findall(rf"(?:`|\$ )({re.escape(start)}[^`\n]*)", guide)
    return ["-m", *(values.get(word, word) for word in shlex.split(command))]


BACKLOG = 1500


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_rehearsal_of_the_move_runs_each_task_once_unless_it_was_revoked(switch):
    with worker(switch.old(), "-Q", "celery") as old_worker:
        until(lambda: "ready." in (switch.path / "0.log").read_text())
        sent_at = time.time()
        switch.send("""
for name in ("countdown", "revoked before", "revoked after"):
    work.apply_async(kwargs={"name": name}, countdown=45, task_id=name.replace(" ", "-"))
app.control.revoke("revoked-before")
chord([work.s(name="early member"), mail.s("member")], work.s(name="body")).delay()
chain(work.s(name="step 1"), work.s(name="step 2").set(queue="mail"), work.s(name="step 3")).delay()
""")
        until(lambda: {"early member", "step 1"} <= switch.runs().keys())
        (revoked,) = until(lambda: re.findall(r"\* (\S+)", switch.old().python(*printed("celery -A proj inspect"))))
    assert old_worker.returncode == 0
    switch.send(f"for n in range({BACKLOG}): (mail if n % 3 else work).delay(name=f'old {{n}}')")

    with ExitStack() as stack:
        stack.enter_context(worker(switch.new(), "-Q", "celery,mail"))
        until(switch.relet.workers.list)
        switch.new().python(*printed("celery -A proj control revoke", ID=revoked))
        switch.send("app.control.revoke('revoked-after')", switched=True)
        code = "from proj import *\nfor n in range(100): work.delay(name=f'new {n}'); time.sleep(0.05)"
        sender = stack.enter_context(switch.new().running("-c", code))
        switch.new(DIE_AFTER_BATCHES="3").python(*printed("relet import broker"), status=-signal.SIGKILL)
        switch.new().python(*printed("relet import broker"))
        assert sender.wait(60) == 0
        until(switch.is_idle, 150, 0.5)

    canvases = ["early member", "member", "body", "step 1", "step 2", "step 3"]
    expected = [*canvases, "countdown", *(f"old {n}" for n in range(BACKLOG)), *(f"new {n}" for n in range(100))]
    assert switch.runs() == Counter(expected)
    entries = {name: (values, at) for name, values, _, at in switch.ledger()}
    assert entries["body"][0] == [["early member", None]]
    assert entries["countdown"][1] > sent_at + 45
    assert not any(each["found"] for each in switch.move("--yes")[0]["queues"].values())


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_rehearsal_of_the_drain_avoids_its_two_traps(switch):
    switch.send("mail.delay('routed'); work.apply_async(kwargs={'name': 'revoked'}, countdown=20, task_id='reminder')")
    with switch.old().running(*printed("celery -A proj worker"), "-c", "1", "-l", "INFO"):
        until(switch.runs)
        for switched in (True, False):
            switch.send("app.control.revoke('reminder')", switched=switched)
        until(lambda: "Discarding revoked task" in (switch.path / "1.log").read_text())

    assert switch.runs() == {"routed": 1}
