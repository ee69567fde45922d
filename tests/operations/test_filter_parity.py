"""All ways to retry, cancel or delete by a filter select the same jobs, apart from the differences listed here."""

import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from starlette.testclient import TestClient

from relet import App, Reject
from relet.errors import UsageError
from relet.formats.moment import time_text
from relet.operations import bulk_actions
from relet.testing.harness import LEASE_US
from relet.web.site import make_site
from relet.web.visitor import Role
from tests.cli.conftest import Cli, cli
from tests.store.beds import Bed, file_bed
from tests.support.sqlite import BEGINNING
from tests.work.flows.conftest import BedHarness, flows_postgres

__all__ = ["cli", "flows_postgres"]

Filters = dict[str, Any]
HOUR_US = 3_600_000_000
REFUSED = "refused"

FILTERS: dict[str, Filters] = {
    "all": {"all": True},
    "task": {"task": "charge"},
    "queue": {"queue": "shop"},
    "customer": {"customer": "ann"},
    "search": {"search": "ann -queue:mail"},
    "error": {"error": "declined"},
    "since": {"since": time_text(BEGINNING + HOUR_US)},
    "until": {"until": time_text(BEGINNING + HOUR_US)},
    "state": {"state": "dead"},
    "resolved": {"task": "charge", "resolved": True},
    "resolved in a search": {"search": "resolved:true"},
    "only unresolved": {"resolved": False},
}

# The names are those of `create_jobs`.
SELECTED: dict[str, dict[str, str]] = {
    "retry": {
        "all": "dead old-dead dead-mail",
        "task": "dead old-dead",
        "queue": "dead old-dead",
        "customer": "dead old-dead",
        "search": "dead old-dead",
        "error": "dead old-dead",
        "since": "dead dead-mail",
        "until": "old-dead",
        "state": "dead old-dead dead-mail",
        "resolved": "resolved",
        "resolved in a search": "resolved",
        "only unresolved": "dead old-dead dead-mail",
    },
    "cancel": {
        "all": "running scheduled old-scheduled ready-mail",
        "task": "running scheduled old-scheduled",
        "queue": "running scheduled old-scheduled",
        "customer": "running scheduled old-scheduled",
        "search": "running scheduled old-scheduled",
        "error": "",
        "since": "running scheduled ready-mail",
        "until": "old-scheduled",
        "state": "",
    },
    "delete": {
        "all": "succeeded old-succeeded cancelled-mail",
        "task": "succeeded old-succeeded",
        "queue": "succeeded old-succeeded",
        "customer": "succeeded old-succeeded",
        "search": "succeeded old-succeeded",
        "error": "",
        "since": "succeeded cancelled-mail",
        "until": "old-succeeded",
    },
}
SELECTED["delete dead"] = SELECTED["retry"]

WAYS = [
    *(
        (action, "jobs", via)
        for action in ("retry", "cancel", "delete")
        for via in ("python", "command", "http", "mcp")
    ),
    *((action, "dead", via) for action in ("retry", "delete dead") for via in ("python", "command", "http", "mcp")),
    *((action, "bulk", via) for action in SELECTED for via in ("python", "command", "http", "mcp", "dashboard")),
    ("cancel", "purge", "http"),
]
"""Each way is an action, the group of operations that carries it out, and an interface."""


class Difference(NamedTuple):
    ways: str
    """A pattern for the action, the group and the interface."""
    selected: dict[str, str]
    reason: str


DIFFERENCES = [
    Difference(
        ".*, dead, .*",
        {"since": "dead old-dead dead-mail", "until": ""},
        "For dead letters, since and until mean the time of the failure. For jobs, they mean the enqueue.",
    ),
    Difference(
        "delete dead, bulk, .*",
        {
            name: f"{jobs} resolved"
            for name, jobs in SELECTED["retry"].items()
            if name not in ("until", "only unresolved")
        },
        "A bulk action deletes what the list of dead jobs shows, and can be undone. The other ways cannot be undone.",
    ),
    Difference("cancel, purge, .*", {"queue": "scheduled old-scheduled"}, "A purge spares running jobs."),
    Difference(".*, dead, .*", {"state": REFUSED}, "Dead letters have only one state."),
    Difference(
        "(retry|delete), jobs, python|.*, bulk, python|delete dead, dead, python",
        {"all": REFUSED},
        "In Python, only app.jobs.cancel has `all`, and only app.dead.retry_all needs no filter.",
    ),
    Difference(
        ".*, dead, (command|http|mcp)",
        {"resolved in a search": REFUSED},
        "The search contradicts the default, which is resolved=false.",
    ),
    Difference("retry, dead, command", {"resolved": REFUSED}, "Only `relet jobs retry` has the flag --resolved."),
    Difference(
        ".*, jobs, .*|.*, dead, (http|mcp)|.*, command",
        {"only unresolved": REFUSED},
        "A value of false alone is not a selection, except for a bulk action. Commands have no flag for it.",
    ),
]


def create_jobs(t: BedHarness) -> None:
    """Create the jobs, each with its name as an argument. The old ones are enqueued two hours before the others."""

    def run(name: str, customer: str) -> None:
        if "dead" in name or name == "resolved":
            raise Reject("declined" if customer == "ann" else "bounced")

    charge = t.app.task(name="charge", queue="shop", customer="{customer}")(run)
    mail = t.app.task(name="mail", queue="mail", customer="{customer}")(run)
    charge.enqueue("old-dead", "ann")
    charge.enqueue("old-succeeded", "ann")
    charge.options(delay="30000d").enqueue("old-scheduled", "ann")
    t.clock.advance(2 * HOUR_US)
    charge.enqueue("dead", "ann")
    charge.enqueue("succeeded", "ann")
    resolved = charge.enqueue("resolved", "ann")
    charge.options(delay="30000d").enqueue("scheduled", "ann")
    mail.enqueue("dead-mail", "bob")
    mail.enqueue("cancelled-mail", "bob").cancel()
    t.run_until_idle()
    t.app.dead.resolve(resolved.id, note="paid by hand")
    charge.enqueue("running", "ann")
    t._claim_next(t._new_worker(LEASE_US), charge)
    mail.enqueue("ready-mail", "bob")


class Operator:
    """Carries out one action through each interface. Each method returns the count of the preview, or None if refused."""

    def __init__(self, app: App, action: str, group: str, cli: Cli) -> None:
        self.app = app
        self.verb = action.split(maxsplit=1)[0]
        self.group = group
        self.cli = cli

    def python(self, filters: Filters) -> int | None:
        app = self.app
        if self.group == "dead" and self.verb == "retry":
            filters = {name: value for name, value in filters.items() if name != "all"}
        try:
            if self.group == "bulk":
                count = app.bulk.preview(self.verb, **filters).matched
                app.bulk.start(self.verb, **filters)
            else:
                act = getattr(getattr(app, self.group), "cancel" if self.verb == "cancel" else f"{self.verb}_all")
                count = act(dry_run=True, **filters)
                act(**filters)
        except (UsageError, TypeError):
            return None
        return count

    def command(self, filters: Filters) -> int | None:
        words = (
            ["bulk", "start", self.verb] if self.group == "bulk" else [self.group, self.verb.replace("delete", "rm")]
        )
        words += [f"--{name}" if value is True else f"--{name}={value}" for name, value in filters.items()]
        preview = self.cli(*words, "--dry-run", "--json", "--url", self.app.url)
        self.cli(*words, "--yes", "--url", self.app.url)
        if preview.status:
            return 0 if "matches" in preview.out + preview.err else None
        return preview.json["matched"] if self.group == "bulk" else len(preview.json["changes"])

    def http(self, filters: Filters) -> int | None:
        with TestClient(make_site(self.app, open_to_all=True).asgi) as site:
            if self.group == "purge":
                path = f"/api/v1/queues/{filters['queue']}/purge"
                count = site.post(path, json={"dry_run": True}).json()["purged"]
                site.post(path, json={})
                return count
            if self.group == "bulk":
                preview = site.get("/api/v1/bulk/preview", params={"verb": self.verb, **filters})
                site.post("/api/v1/bulk", json={"verb": self.verb, **filters})
            else:
                preview = site.post(f"/api/v1/{self.group}/{self.verb}", json={**filters, "dry_run": True})
                site.post(f"/api/v1/{self.group}/{self.verb}", json=filters)
        return None if preview.status_code == 400 else preview.json()["matched"]

    def mcp(self, filters: Filters) -> int | None:
        pytest.importorskip("mcp")
        from relet.cli.processes.mcp_tools import Tools

        tools = Tools(self.app, "ann", Role.OPERATOR, ["*"])
        try:
            if self.group == "bulk":
                preview = tools.call("bulk_preview", {"verb": self.verb, **filters})
                tools.call("bulk_start", {"verb": self.verb, **filters})
            else:
                preview = tools.call(f"{self.group}_{self.verb}_matching", {**filters, "dry_run": True})
                tools.call(f"{self.group}_{self.verb}_matching", filters)
        except UsageError:
            return None
        return json.loads(preview)["matched"]

    def dashboard(self, filters: Filters) -> int | None:
        with TestClient(make_site(self.app, open_to_all=True).asgi) as site:
            csrf = re.findall(r'name="csrf" value="(.*?)"', site.get("/admin/workers/dead").text)[0]
            form = {"csrf": csrf, "verb": self.verb, **filters}
            page = site.post("/admin/workers/do/bulk.start", data=form).text
            site.post("/admin/workers/do/bulk.start", data=form | {"sure": "yes", "typed": self.verb})
        question = re.search(r"<h2>\w+ (\d+) jobs?\?", page)
        return int(question[1]) if question else 0


@pytest.fixture
def new_bed(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[str], Bed]:
    def make(name: str) -> Bed:
        if request.param == "postgres":
            bed = request.getfixturevalue("flows_postgres")
            bed.empty()
            return bed
        (tmp_path / name).mkdir()
        return file_bed(tmp_path / name)

    return make


def states(app: App) -> dict[str, object]:
    return {job.args["name"]: (job.state, job.cancel_asked) for job in app.jobs.list()}


def expected_selections(action: str, group: str, via: str) -> dict[str, str]:
    expected = dict(SELECTED[action])
    for difference in DIFFERENCES:
        if re.fullmatch(difference.ways, f"{action}, {group}, {via}"):
            expected |= {name: jobs for name, jobs in difference.selected.items() if name in expected}
    return {"queue": expected["queue"]} if group == "purge" else expected


@pytest.mark.slow
@pytest.mark.parametrize("new_bed", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize(("action", "group", "via"), WAYS)
def test_all_ways_to_act_by_a_filter_select_the_same_jobs(new_bed, cli, monkeypatch, action, group, via):
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 10**9)
    expected = {name: set(jobs.split()) for name, jobs in expected_selections(action, group, via).items()}
    found = {}
    for name in expected:
        filters = FILTERS[name] | ({"state": "dead"} if (action, group) == ("delete dead", "bulk") else {})
        with closing(new_bed(name)) as bed, BedHarness(App("sqlite:///:memory:"), bed) as t:
            create_jobs(t)
            before = states(t.app)
            with App(bed.url, clock=t.clock) as app:
                count = getattr(Operator(app, action, group, cli), via)(filters)
            after = states(t.app)
        changed = {job for job in before if after.get(job) != before[job]}
        assert len(changed) == (count or 0), f"the preview of the filter {name} differs"
        found[name] = {REFUSED} if count is None else changed
    assert found == expected
