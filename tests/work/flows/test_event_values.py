"""Test that a flow receives exactly the emitted value, or that the event is rejected."""

from dataclasses import dataclass, make_dataclass

import pytest
from pydantic import SecretStr

from relet import App, Flow
from relet.errors import PayloadError
from relet.testing import Harness
from tests.codec.test_roundtrip import Draft, Login, Taxed


@pytest.mark.slow
def test_event_value_that_would_change_in_serialization_is_rejected(app: App, t: Harness) -> None:
    @app.task(name="review")
    def review(flow: Flow) -> Draft:
        return flow.wait_for("written", Draft)

    job = review.enqueue()
    t.run_until_idle()
    lost = {
        "password": Login(user="ann", password=SecretStr("open sesame")),
        "note": Draft(title="a", note="b"),
        "items[0].cents": {"items": [Taxed(1000)]},
    }
    for emit in (app.emit, app.flows.emit):
        for place, value in lost.items():
            with pytest.raises(PayloadError, match="the value of event 'written'") as refusal:
                emit("written", value)
            assert refusal.value.path == place
    assert app.emit("written", Draft(title="b", note="")) == 1
    t.run_until_idle()
    assert job.result(0).title == "b"


class Shout(str):
    __slots__ = ()


@dataclass
class Loud:
    by: Shout


def test_dataclass_with_unsupported_type_hints_can_be_emitted_as_an_event(app: App, t: Harness) -> None:
    @app.task(name="ask")
    def ask(flow: Flow) -> list[dict[str, str]]:
        return [flow.wait_for(event, dict[str, str]) for event in ("loud", "vague")]

    job = ask.enqueue()
    app.emit("loud", Loud(Shout("ann")))
    app.emit("vague", make_dataclass("Vague", [("by", "NotImported")])("bob"))
    t.run_until_idle()
    assert job.result(0) == [{"by": "ann"}, {"by": "bob"}]
