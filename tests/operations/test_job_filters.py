"""Each job filter selects the jobs that it describes, and no others."""

from typing import Any

import pytest

from relet import App
from relet.errors import UsageError
from relet.operations import causes, dead, jobs
from relet.operations.python import run_operation
from relet.testing import Harness
from tests.operations.shop import charges, make_shop, states

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


@pytest.fixture
def history(app: App, t: Harness) -> None:
    """Create jobs with different histories. Each job's customer is named after what happened to the job."""
    errors = {"recovered": ["gateway timeout"], "retrying": ["no route"]}

    @app.task(name="sync", retry=2, customer="{customer}")
    def sync(customer: str) -> None:
        if customer == "slow":
            t.advance("10s")
        if errors.get(customer):
            raise OSError(errors[customer].pop())

    charges(app, "old", fails="expired")
    sync.enqueue("recovered")
    t.run_until_idle(skip_ahead=True)
    charges(app, "late")
    t.advance("2h")
    t.run_until_idle()
    sync.enqueue("slow")
    t.run_until_idle()
    charges(app, "dead", fails="declined")
    sync.enqueue("retrying")
    t.run_until_idle()
    sync.options(fair_by="gold").enqueue("new")


def found(app: App, **filters: Any) -> set[str]:
    return {job.args["customer"] for job in run_operation(app, jobs.ls, **filters).jobs}


@pytest.mark.usefixtures("history")
def test_jobs_can_be_filtered_by_their_timestamps_and_durations(app: App):
    assert found(app, ended_since="1h") == {"late", "slow", "dead"}
    assert found(app, ended_until="1h") == {"old", "recovered"}
    assert found(app, failed_since="1h") == {"dead", "retrying"}
    assert found(app, failed_since="3h") == {"old", "recovered", "dead", "retrying"}
    assert (found(app, slower="10s"), found(app, slower="11s")) == ({"slow"}, set())
    assert (found(app, waited="2h"), found(app, waited="121m")) == ({"late"}, set())


@pytest.mark.usefixtures("history")
def test_failed_filter_separates_jobs_with_a_failed_attempt_from_all_others(app: App):
    assert found(app, failed=True) == {"old", "recovered", "dead", "retrying"}
    assert found(app, failed=False) == {"late", "slow", "new"}


@pytest.mark.usefixtures("history")
def test_text_filter_finds_the_errors_of_earlier_attempts(app: App):
    assert found(app, text="Gateway") == {"recovered"}
    assert found(app, text="no route") == {"retrying"}


@pytest.mark.usefixtures("history")
def test_error_filter_matches_the_last_error_and_not_the_arguments(app: App):
    assert found(app, error="DECLINED") == {"dead"}
    assert found(app, error="slow") == set()
    assert found(app, error="no route") == {"retrying"}


@pytest.mark.usefixtures("history")
def test_search_terms_can_be_limited_to_a_single_field(app: App):
    (cause,) = run_operation(app, causes.ls, error="expired").causes
    assert found(app, search=f"cause:{cause.key}") == {"old"}
    assert found(app, search="state:dead -error:expired") == {"dead"}
    assert found(app, search="customer:late customer:declined") == {"late"}
    assert found(app, search="tenant:gold OR tenant:late") == {"new", "late"}


@pytest.mark.usefixtures("history")
def test_time_filter_on_failure_groups_excludes_older_failures(app: App):
    (cause,) = run_operation(app, causes.ls, since="1h").causes
    assert "declined" in cause.message


def test_filters_cannot_be_used_to_guess_a_secret(app: App, t: Harness):
    charges(app, "password=hunter2", fails="password=hunter2")
    t.run_until_idle()
    assert found(app, error="ValueError")
    assert found(app, customer="password=hunter2") == found(app, error="hunter") == set()


@pytest.mark.parametrize(("name", "secret"), [("password", "hunter2"), ("source", "https://ann:hunter2@db.example")])
def test_tag_filter_cannot_be_used_to_guess_a_secret(app: App, name: str, secret: str):
    @app.task(name="sync", customer="{customer}")
    def sync(customer: str) -> None: ...

    sync.options(tags={name: secret, "plan": "gold"}).enqueue("acme")
    assert found(app, tags=[name, "plan=gold"]) == {"acme"}
    assert found(app, tags=[f"{name}={secret}"]) == found(app, search=f'tag:"{name}={secret}"') == set()


@pytest.mark.parametrize(
    "filters", [{"since": ""}, {"until": ""}, {"args": ["=acme"]}, {"search": "-id:nonsense"}], ids=str
)
def test_cancel_with_an_empty_or_malformed_filter_changes_nothing(app: App, filters: dict[str, Any]):
    charges(app, "acme")
    with pytest.raises(UsageError):
        run_operation(app, jobs.cancel_many, **filters)
    assert states(app, "acme") == ["ready"]


def test_deleting_dead_letters_with_an_empty_cause_filter_deletes_nothing(app: App, t: Harness):
    charges(app, "acme", fails="declined")
    t.run_until_idle()
    assert run_operation(app, dead.delete_many, task="charge", causes=[]).done == 0
    assert states(app, "acme") == ["dead"]
