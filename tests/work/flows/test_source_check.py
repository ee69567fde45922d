"""Test the rules of the check that reads a flow's source. Each example is the body of a flow, or a whole module."""

import ast
import importlib
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import pytest

from relet import App, Task
from relet.work.flows.source_check.reader import Reader, TooLarge
from relet.work.flows.source_check.replay import Replay
from relet.work.flows.source_check.report import find_mistakes
from relet.work.flows.source_check.rules import Rule
from relet.work.flows.source_check.source import SourceFiles
from tests.app.test_django import project

__all__ = ["project"]

SHOP = """
import asyncio, dataclasses, functools, logging, pathlib, random, secrets, sqlite3, subprocess, time, uuid
from http.client import HTTPConnection
from datetime import date, datetime
from random import choice
import httpx, sqlalchemy.orm
from asgiref.sync import sync_to_async
from django.core.cache import cache
from django.core.mail import EmailMessage, send_mail
from django.db import models, transaction
from django.shortcuts import get_object_or_404
from django.utils import timezone
from relet import App, AsyncFlow, Cancel, Flow, JobFailed, StepFailed
from relet.contrib.django.framework import base

app = App("sqlite:///:memory:")
log = logging.getLogger(__name__)
http = httpx.Client(transport=httpx.MockTransport(print))
Session = sqlalchemy.orm.sessionmaker()

class Declined(Exception): ...

notify = object.__new__(base.Task)

class Order(models.Model):
    data = models.JSONField()
    class Meta:
        app_label = __name__
    def save(self):
        super().save()

@app.task
def charge(*args): ...
@app.task
def ship(*args): ...
"""
MARK = re.compile(r"# finds (\w+)")
Load = Callable[[str], ModuleType]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    """Return a function that imports a source as a new module."""
    name = f"shop_{tmp_path.parent.name}_{tmp_path.name}".replace("-", "_")
    monkeypatch.syspath_prepend(tmp_path)

    def load_source(source: str) -> ModuleType:
        (tmp_path / f"{name}.py").write_text(source, "utf-8")
        return importlib.import_module(name)

    yield load_source
    sys.modules.pop(name, None)


def as_flow(example: str) -> str:
    text = textwrap.dedent(example).strip("\n")
    if "@app.task" in text:
        return text + "\n"
    head = "async def order(flow: AsyncFlow, n):" if "await " in text else "def order(flow: Flow, n):"
    return f"@app.task\n{head}\n{textwrap.indent(text, '    ')}\n"


def assert_findings_match_marks(load: Load, examples: dict[str, str]) -> None:
    """Check all examples as parts of one module, in which the flow `order` has the name of its example."""
    flows = [as_flow(text).replace("def order(", f"def {name}(") for name, text in examples.items()]
    source = SHOP + "\n".join(flows)
    app = load(source).app
    lines = source.splitlines()
    files = SourceFiles()
    for task in app.tasks.values():
        if task._spec.flow == "flow":  # `find_mistakes` would hide an error of the check itself.
            Reader(task, files, Replay()).read()
    found = {(mistake.line, lines[mistake.line - 1], mistake.rule) for mistake in find_mistakes(app.tasks.values())}
    assert found == {(n, line, rule) for n, line in enumerate(lines, 1) for rule in MARK.findall(line)}


WRONG = {
    "effect_on_a_helpers_way_out": """
        def is_approved():
            if flow.wait_for("approved", timeout="1d"):
                return True
            send_mail("Expired")  # finds last_effect
            return False
        if not is_approved():
            return
        flow.step(charge.call())
    """,
    "effects_that_nothing_follows": """
        if not flow.wait_for("paid", timeout="1d"):
            send_mail("Sorry")  # finds last_effect
            return
        try:
            flow.step(ship.call())
        except StepFailed:
            Order.objects.filter(id=n).update(data={})  # finds last_effect
            raise
        finally:
            if n:
                cache.delete("lock")
        charge(n)
        flow.start(charge.call())
    """,
    "django_tasks": """
        flow.step(notify.call(n))  # finds django_call
        notify.using(priority=1).call(n)  # finds django_call
        flow.step(functools.partial(notify.call, n), name="notify")
        notify.call(n)  # finds last_effect
    """,
    "effects": """
        charge.run_now(n)  # finds effect
        charge.options(idempotency_key=uuid.uuid4()).enqueue(n)  # finds changing_value
        charge(time.time())  # finds changing_value
        sqlite3.connect("shop.db").execute("insert into orders values (1)")  # finds effect
        HTTPConnection("localhost").request("POST", "/orders")  # finds effect
        Order.objects.create()  # finds effect
        Order.objects.filter(id=n).update(data={})  # finds effect
        Order.objects.get(id=n).save()  # finds effect
        get_object_or_404(Order, id=n).delete()  # finds effect
        for row in Order.objects.all():
            row.save()  # finds effect
        send_mail("Hello")  # finds effect
        EmailMessage().send()  # finds effect
        cache.set("orders", 1)  # finds effect
        http.post("/orders")  # finds effect
        http.request("PUT", "/orders")  # finds effect
        subprocess.run(["true"])  # finds effect
        pathlib.Path("a").write_text("")  # finds effect
        with open("a", "w") as file:
            file.write("")  # finds effect
        with Session() as session:
            session.commit()  # finds effect
        flow.sleep("1d")
    """,
    "comment_on_its_own_line": """
        # relet: ok
        send_mail(n)  # finds effect
        flow.sleep("1d")
    """,
    "helpers_with_several_exits": """
        def welcome(user):
            if not user:
                return
            send_mail("Hello")  # finds effect
        def pay():
            if http.post("/pay"):  # finds effect
                return True
            return False
        welcome(n)
        if pay():
            flow.sleep("1d")
    """,
    "imports_inside": """
        import requests as client
        from stripe import Charge
        client.post("/orders")  # finds effect
        Charge.create()  # finds effect
        flow.step(ship.call())
    """,
    "effect_at_the_end_of_a_loop": """
        for item in n:
            flow.sleep("1d", key=item)
            send_mail(item)  # finds effect
    """,
    "effect_between_events": """
        for _, message in flow.each("message"):
            send_mail(message)  # finds effect
    """,
    "cleanup": """
        try:
            return flow.wait_for("paid")
        finally:
            cache.delete("lock")  # finds effect
    """,
    "async_effects": """
        await sync_to_async(send_mail)("Hello")  # finds effect
        async with httpx.AsyncClient() as client:
            await client.post("/orders")  # finds effect
        await flow.sleep("1d")
    """,
    "helpers": """
        class Gateway:
            def __init__(self):
                self.client = httpx.Client()
            def pay(self, key=None):
                self.client.post("/pay", headers={"Idempotency-Key": key} if key else {})  # finds effect
            @classmethod
            def create(cls):
                return cls()
        @dataclasses.dataclass
        class Checkout:
            flow: Flow
            def run(self):
                Gateway.create().pay()
                self.flow.sleep("1d")
        @app.task
        def order(flow: Flow):
            Checkout(flow).run()
    """,
    "changing_values": """
        token = secrets.token_hex()  # finds changing_value
        flow.step(charge.call({"token": token}))
        flow.step(lambda: print(token), name="release")
        flow.sleep("1d", key=date.today().isoformat())  # finds changing_value
        flow.wait_for(f"paid:{uuid.uuid4().hex[:8]}")  # finds changing_value
        flow.under(choice(n)).now()  # finds changing_value
        code = "a" if random.random() < 0.5 else "b"  # finds changing_value
        flow.step(ship.call(code))
        return code
    """,
    "changing_branches": """
        deadline = time.time() + 60  # finds changing_branch
        if deadline < n:
            raise Cancel("late")
        while timezone.now() < n:  # finds changing_branch
            flow.sleep("1h", key=n)
    """,
    "branch_in_a_helper": """
        def is_weekend():
            if datetime.now().weekday() > 4:  # finds changing_branch
                return True
            return False
        if is_weekend():
            flow.sleep("2d")
    """,
    "dropped": """
        charge.call(n)  # finds dropped_call
        charge.options(delay="1h")  # finds dropped_call
    """,
    "not_awaited": """
        async def wait():
            await flow.sleep("1d", key=1)
        flow.sleep("1d")  # finds missing_await
        wait()  # finds missing_await
        if not flow.wait_for("approved"):  # finds missing_await
            return
        receipt = flow.step(charge.call())  # finds missing_await
        await flow.step(ship.call(receipt))
    """,
    "blocking": """
        charge(n)  # finds blocking_call
        charge.enqueue(n)  # finds blocking_call
        app.emit("paid")  # finds blocking_call
        await charge.aenqueue(n)
        await app.aemit("paid")
        await flow.sleep("1d")
    """,
    "transaction_as_decorator": """
        @transaction.atomic
        def book():
            Order.objects.create()  # finds effect
        book()
        flow.step(charge.call())
    """,
    "timers": """
        async with asyncio.timeout(5):  # finds timer
            await flow.step(charge.call())
        await asyncio.wait_for(flow.wait_for("paid"), 5)  # finds timer
        await asyncio.sleep(60)  # finds sleep
        time.sleep(n)  # finds sleep
    """,
    "handlers": """
        try:
            log.info("charging")
            flow.step(lambda: charge(n), name="pay")
        except (Declined, TimeoutError):  # finds impossible_except
            pass
        try:
            charge(n)
        except Declined:  # finds impossible_except
            pass
        try:
            flow.wait_for("paid", timeout="1h")
        except TimeoutError:  # finds timeout_except
            pass
    """,
    "shared_key": """
        flow.step(charge.call(flow.idempotency_key))  # finds shared_key
    """,
    "keys": """
        flow.sleep("1d")
        flow.sleep("2d")  # finds missing_key
        flow.wait_for("paid")
        flow.wait_for("paid")  # finds missing_key
        [flow.step(charge.call(item)) for item in n]  # finds missing_key
        for _turn, _ in flow.each("message"):
            flow.run(ship.call())  # finds missing_key
    """,
    "variables": """
        receipts = []
        total = 0
        def pay():
            receipts.append(charge())
        def count():
            nonlocal total
            total += 1
        flow.step(pay)  # finds changed_variable
        flow.step(count)  # finds changed_variable
        flow.step(lambda: print(receipts), name="print")
        return total
    """,
}

RIGHT = {
    "effects_in_steps": """
        def pay():
            with transaction.atomic():
                http.post("/pay")
        flow.step(pay)
        flow.step(lambda: charge(n), name="charge")
        flow.step(functools.partial(send_mail, "Hello"))
        flow.sleep("1d")
    """,
    "effects_with_keys": """
        options = charge.options(idempotency_key=f"pay:{n}")
        options.enqueue()
        app.emit("paid", idempotency_key=flow.round_id)
        headers = {}
        headers["Idempotency-Key"] = n
        http.post("/pay", headers=headers)
        http.post("/pay", headers={"Idempotency-Key": n} if n else {})
        flow.sleep("1d")
    """,
    "reads": """
        row = Order.objects.filter(id=n).first()
        if row is None:
            return
        row.data.update(seen=True)
        Order.objects.values().get(id=n).update(seen=True)
        http.get("/rates").headers.update({})
        http.request("GET", "/rates")
        flow.wait_for(f"paid:{row.id}")
    """,
    "call_that_a_branch_chooses": """
        def call_for(kind):
            if kind == "charge":
                return charge.call()
            return ship.call()
        flow.step(call_for("charge"))
        flow.step(call_for("ship"))
        for kind in ("charge", "ship"):
            if kind == "charge":
                call = charge.call()
            else:
                call = ship.call()
            flow.start(call)
    """,
    "clock_as_a_default": """
        def is_weekend(at=None):
            if at is None:
                at = timezone.now()
            return at.weekday() > 4
        if is_weekend(flow.now()):
            flow.sleep("2d")
    """,
    "cached_read_with_retries": """
        def rates():
            for attempt in range(3):
                if (value := cache.get("rates")) is None:
                    cache.set("rates", http.get("/rates"))
                time.sleep(0.1 * 2**attempt)
        rates()
        charge.options(**n).enqueue()
        flow.sleep("1d")
    """,
    "helper_with_a_flag": """
        def prepare(row, *, commit=False):
            if commit:
                row.save()
        prepare(Order())
        flow.sleep("1d")
    """,
    "decorator_that_may_run_a_step": """
        def as_step(function):
            return functools.wraps(function)(lambda flow: flow.step(function))
        @as_step
        def welcome():
            send_mail("Hello")
        @app.task
        def order(flow: Flow):
            welcome(flow)
            flow.sleep("1d")
    """,
    "clock_as_a_start_time": """
        ship.options(at=timezone.now()).enqueue(n)
        flow.sleep("1h")
    """,
    "harmless_clocks": """
        def now():
            return timezone.now()
        def greeting():
            if now().hour < 12:
                return "morning"
            return "evening"
        started = time.monotonic()
        flow.step(charge.call(now()))
        flow.step(ship.call(now()), key=random.Random(n).random())
        flow.step(ship.call(greeting()), key=timezone.localdate(n))
        if time.monotonic() - started > 5:
            log.warning("slow")
        message = {"id": n, "at": now()}
        flow.wait_for(message["id"], timeout=n - now())
        if secrets.compare_digest(n, "a"):
            flow.sleep(random.random())
        time.sleep(0.1)
    """,
    "one_of_two_branches": """
        token = uuid.uuid4()
        if n:
            flow.step(charge.call(token))
        else:
            flow.step(charge.call(token))
        match n:
            case 1:
                flow.sleep("1d")
            case _:
                flow.sleep("2d")
        _ = flow.now() if n else flow.now()
    """,
    "loops_that_run_a_step_once": """
        for item in n:
            if item != "dhl":
                continue
            flow.step(ship.call())
        for item in n:
            flow.step(charge.call())
            break
        while True:
            flow.sleep("1d")
            flow.again(n)
    """,
    "keys_from_elsewhere": """
        def bill(flow):
            flow.step(charge.call())
        for month in n:
            bill(flow.under(month))
        for turn, _ in flow.each("message"):
            turn.step(ship.call())
        flow.step(ship.call())
        flow.start(ship.call())
    """,
    "handlers_that_can_run": """
        try:
            flow.run(charge.call())
        except (JobFailed, Declined):
            pass
        try:
            int(flow.step(ship.call()))
        except ValueError:
            pass
        try:
            a, b = flow.wait_for("pair")
        except ValueError:
            pass
        try:
            flow.sleep(n["delay"])
        except KeyError:
            pass
    """,
    "concurrent_calls": """
        booking = asyncio.ensure_future(flow.run(charge.call()))
        await asyncio.gather(*(flow.step(ship.call(), key=item) for item in n))
        await (flow.sleep("1d") if n else flow.now())
        await asyncio.wait_for(booking.result(), 5)
        await asyncio.sleep(0)
    """,
    "variable_that_the_step_returns": """
        seen = []
        def collect():
            seen.append(n)
            return seen
        seen = flow.step(collect)
        return seen
    """,
    "recursion": """
        def walk(depth):
            flow.step(ship.call(), key=depth)
            walk(depth + 1)
        walk(0)
    """,
    "calls_that_become_steps": """
        charge(n)
        charge.options(delay="1h").enqueue(n)
        app.enqueue_many([charge.call(n)])
        app.emit("paid")
        sqlite3.connect("shop.db").execute("select 1")
        flow.sleep("1d")
    """,
    "silenced": """
        def welcome():
            send_mail("Hello")
        def notify():  # relet: ok
            send_mail("Hello")
        charge(
            n
        )  # noqa relet: ok, it only computes
        welcome()  # relet: ok
        notify()
        flow.sleep("1d")
    """,
}


def test_wrong_flows_get_exactly_the_marked_findings(load: Load):
    assert_findings_match_marks(load, WRONG)


def test_correct_flows_get_no_finding(load: Load):
    assert_findings_match_marks(load, RIGHT)


def test_every_rule_has_a_wrong_flow():
    assert set(MARK.findall("".join(WRONG.values()))) == {rule.name.lower() for rule in Rule}


def test_finding_names_flow_and_both_places_but_no_argument(load: Load, tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    module = load(
        "import httpx, relet\n"
        "app = relet.App()\n"
        "def pay():\n"
        "    httpx.Client(auth=('ann', 'hunter2')).post('/pay')\n"
        "@app.task(name='order')\n"
        "def order(flow: relet.Flow):\n"
        "    pay()\n"
        "    flow.sleep('1d')\n"
    )
    file = f"{module.__name__}.py"
    assert [str(mistake) for mistake in find_mistakes([module.order])] == [
        f"{file}:4: in order, httpx.Client(…).post(…), reached from {file}:7, {Rule.EFFECT.message}"
    ]


def test_check_runs_no_code_of_the_application(load: Load):
    module = load(
        SHOP
        + textwrap.dedent("""
        from django.utils.functional import SimpleLazyObject
        touched = []
        class Proxy:
            def __getattribute__(self, name): touched.append(name)
            def __bool__(self): touched.append("bool")
            def __eq__(self, other): touched.append("eq")
            def __hash__(self): touched.append("hash")
        class Service:
            def __init__(self): touched.append("init")
            @property
            def client(self): touched.append("property")
        proxy, lazy, service = Proxy(), SimpleLazyObject(Service), object.__new__(Service)
        @app.task
        def order(flow: Flow):
            import tabnanny
            if proxy or not lazy:
                proxy(), proxy.pay(), lazy.pay(), service.client.post(), Service().client
            flow.step(proxy, key=lazy)
            send_mail()
            flow.sleep("1d")
        """)
    )
    was_imported = "tabnanny" in sys.modules
    assert [mistake.rule for mistake in find_mistakes([module.order])] == ["effect"]
    assert (module.touched, "tabnanny" in sys.modules) == ([], was_imported)


@pytest.mark.parametrize("change", ["deleted", "moved down", "broken"])
def test_check_is_silent_if_the_file_no_longer_matches(load: Load, change: str):
    source = SHOP + as_flow("charge()\nflow.sleep('1d')")
    module = load(source)
    file = Path(module.__file__)
    _ = file.unlink() if change == "deleted" else file.write_text(("\n" if change == "moved down" else "(") + source)
    assert find_mistakes([module.order]) == []


def test_check_keeps_its_findings_when_a_flow_is_too_large(load: Load):
    loops = "".join(f"{'    ' * depth}for _ in n:\n" for depth in range(18)) + "    " * 18 + "print(n)"
    module = load(SHOP + as_flow(f"time.sleep(5)\n{loops}"))
    assert [mistake.rule for mistake in find_mistakes([module.order])] == ["sleep"]


def test_check_repeats_no_warning_of_the_compiler(load: Load, recwarn: pytest.WarningsRecorder):
    module = load(SHOP + as_flow("time.sleep(5)") + "pattern = '\\d'\n")
    recwarn.clear()
    assert (len(find_mistakes([module.order])), len(recwarn)) == (1, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "library", ["asyncio.base_events", "django.db.models.query", "sqlalchemy.orm.session", "typing"]
)
def test_check_reads_any_python_without_an_error(library: str):
    """Read a library's functions as if they were flows, which exercises the syntax of this version of Python."""
    module = importlib.import_module(library)
    classes = [value for value in vars(module).values() if isinstance(value, type)]
    functions = [
        value for owner in (module, *classes) for value in vars(owner).values() if type(value) is type(as_flow)
    ]
    task: Task = App("sqlite:///:memory:").task(name="any")(lambda: None)
    files = SourceFiles()
    read = 0
    for task.fn in (function for function in functions if function.__module__ == library):
        read += isinstance(files.definition(task.fn.__code__), ast.AST)
        with suppress(TooLarge):
            Reader(task, files, Replay()).read()
    assert read > 50
