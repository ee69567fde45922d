"""`relet doctor` and `relet flows check` name what an upgrade changes for an application of 0.9.0."""

import json
from pathlib import Path

import pytest

from relet.store.schema import read_schema_state
from tests.docs.pages import ROOT
from tests.upgrade.sources import RELEASE_0_9, RELEASES, sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # That release comes from git.

CURRENT = ROOT / "src"

SHOP = """
from relet import App, Context, Flow, Limit, Retry

app = App()
app.budget("models", "5 USD/day", queue="default")

@app.task(max_attempts=1)
def send_once() -> None: ...

@app.task(at_most_once=True)
def pay_out() -> None: ...

@app.task(retry=Retry(backoff=[1, 2, 3, 4]))
def poll() -> None: ...

@app.task(retry=Retry(5, outage=10))
def call_bank() -> None: ...

@app.task(unique="{page}", on_conflict="replace")
def render(page: str) -> None: ...

@app.task(limits=[Limit("crm", concurrency=1, per="customer")])
def push() -> None: ...

@app.task
def sync(customer_id: int) -> None: ...

@app.task
def ask(ctx: Context) -> None:
    ctx.llm("home-made", input_tokens=5, output_tokens=5)

@app.task
def order(flow: Flow) -> str:
    return flow.idempotency_key
"""

NOTED_TASKS = ["shop.send_once", "shop.poll", "shop.call_bank", "shop.render", "shop.push", "shop.sync"]

REFUSED_AT_IMPORT = {
    "@app.chunk_task(size=9, limits=[Limit('x', concurrency=2)])\ndef f(items: list[int]): ...": "counts=",
    "@app.task(unique='order_id')\ndef f(order_id: int): ...": "unique='{order_id}'",
    "@app.task(timeout='5M')\ndef f(): ...": "minutes or months",
    "@app.task(queue='mail,default')\ndef f(): ...": "mail,default",
    "Retry(on='OSError')": "OSError",
    "@app.routine(every='1h')\nclass Sweep(relet.Routine):\n    max_atempts = 2\n    def run(self, ctx): ...": "max_attempts",
    "import relet.control": "relet.control",
}


def run(deployment: MixedDeployment, source: Path, *argv: str) -> tuple[int, str]:
    status = deployment.start(source, "command", "-B", *argv).wait(120)
    return status, (deployment.folder / "command.out").read_text()


def doctor(deployment: MixedDeployment) -> dict[str, list[str]]:
    """Return the messages of each check."""
    findings = json.loads(run(deployment, CURRENT, *["-m", "relet", "doctor", "-A", "shop", "--json"])[1])["findings"]
    return {one["check"]: [same["found"] for same in findings if same["check"] == one["check"]] for one in findings}


def noted_tasks(findings: dict[str, list[str]]) -> list[str]:
    return [found.rpartition(": ")[2] for found in findings.get("upgrade", []) if "shop." in found]


def test_commands_name_the_changes_before_and_after_the_migration(deployment: MixedDeployment):
    old, module = sources_of(RELEASE_0_9), deployment.folder / "shop.py"
    module.write_text(SHOP)
    program = "import shop; shop.ask.enqueue(); shop.app.schedules.upsert('s', shop.sync.call(7), every='30d')"
    assert run(deployment, old, "-m", "relet", "migrate")[0] == 0
    assert run(deployment, old, "-c", program)[0] == 0
    assert run(deployment, old, *["-m", "relet", "worker", "-A", "shop", "--burst"])[0] == 0

    findings = doctor(deployment)
    assert noted_tasks(findings) == NOTED_TASKS
    assert "this program needs" in findings["schema"][0]
    status, report = run(deployment, CURRENT, *["-m", "relet", "flows", "check", "-A", "shop"])
    assert (status, "flow.round_id" in report, "relet migrate" in deployment.logs[-1].read_text()) == (4, True, True)
    assert read_schema_state(deployment.url).version == RELEASES[RELEASE_0_9]

    assert run(deployment, CURRENT, "-m", "relet", "migrate")[0] == 0
    module.write_text(SHOP.replace("@app.task\ndef sync", "@app.task(customer='{customer_id}')\ndef sync"))
    findings = doctor(deployment)
    assert noted_tasks(findings) == NOTED_TASKS[:-1]
    assert "model home-made has no price" in findings["budgets"][0]
    assert findings["stored schedules"] == ["shop.sync declares a customer, but has 1 schedule without one"]

    module.write_text(SHOP + "from relet import Price\napp.prices['home-made'] = Price(0, 0)")
    assert "budgets" not in doctor(deployment)


@pytest.mark.parametrize("deployment", ["sqlite"], indirect=True)
def test_store_without_an_earlier_release_gets_no_note_on_the_upgrade(deployment: MixedDeployment):
    (deployment.folder / "shop.py").write_text(SHOP)
    assert run(deployment, CURRENT, *["-m", "relet", "worker", "-A", "shop", "--burst"])[0] == 0
    assert "upgrade" not in doctor(deployment)


@pytest.mark.parametrize("deployment", ["sqlite"], indirect=True)
@pytest.mark.parametrize("code", REFUSED_AT_IMPORT, ids=REFUSED_AT_IMPORT.values())
def test_both_commands_show_what_is_refused_at_the_import(deployment: MixedDeployment, code: str):
    (deployment.folder / "shop.py").write_text(f"import relet\n{SHOP}\n{code}")
    assert run(deployment, sources_of(RELEASE_0_9), "-c", "import shop")[0] == 0
    assert REFUSED_AT_IMPORT[code] in doctor(deployment)["app"][0]
    assert run(deployment, CURRENT, *["-m", "relet", "flows", "check", "-A", "shop"])[0] == 2
    assert REFUSED_AT_IMPORT[code] in deployment.logs[-1].read_text()
