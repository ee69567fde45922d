"""An old worker compares a plain event with the schema that newer code stored with the wait, place by place."""

from dataclasses import make_dataclass
from typing import Any, Literal

import msgspec
import pydantic
import pytest

from relet import App, Job
from relet.testing import Harness
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_newer_code import NewModel, NewRefund, OldModel, OldRefund, receiver, waits_for_newer_code


def record(**fields: Any) -> Any:
    return make_dataclass("Order", list(fields.items()))


def model(**fields: Any) -> Any:
    return pydantic.create_model("Order", **fields)


def tagged(name: str, **fields: Any) -> Any:
    return msgspec.defstruct(name, list(fields.items()), tag=True)


def array(**fields: Any) -> Any:
    return msgspec.defstruct("Order", list(fields.items()), array_like=True)


def tree(**fields: Any) -> Any:
    return pydantic.create_model("Node", children=(list["Node"], []), **fields)  # noqa: F821  # pyright: ignore[reportUndefinedVariable]  pydantic resolves the model's own name


Customer: Any = make_dataclass("Customer", [("note", str)])
Card = tagged("Card", fee=int)
KEYWORDS = {"enum": None, "properties": 3}

NEWER: dict[str, tuple[Any, Any, Any, str]] = {
    "field of another class": (
        record(customer=Customer),
        record(customer=Customer, note=str),
        {"customer": {"note": ""}, "note": "urgent"},
        "the field note",
    ),
    "value of another field": (
        record(pay=Literal["card"], refund=Literal["card", "sepa"]),
        record(pay=Literal["card", "sepa"], refund=Literal["card", "sepa"]),
        {"pay": "sepa", "refund": "card"},
        "the value of pay",
    ),
    "key of a dictionary": (
        record(fees=dict[Literal["card"], int]),
        record(fees=dict[Literal["card", "sepa"], int]),
        {"fees": {"sepa": 1}},
        "the value of fees.sepa",
    ),
    "field named properties": (
        record(properties=dict[str, int]),
        record(properties=dict[str, int], type=str),
        {"properties": {}, "type": "gift"},
        "the field type",
    ),
    "default with schema keywords": (
        model(form=(dict, KEYWORDS)),
        model(form=(dict, KEYWORDS), gift=(bool, False)),
        {"gift": True},
        "the field gift",
    ),
    "optional literal": (Literal["card"] | None, Literal["card", "sepa"] | None, "sepa", "the value of event"),
    "list of literals": (list[Literal["card"]], list[Literal["card", "sepa"]], ["sepa"], "the value of [0]"),
    "field of another alternative": (
        tagged("Cash") | Card,
        tagged("Cash", fee=int) | Card,
        {"type": "Cash", "fee": 1},
        "the field fee",
    ),
    "alternative": (tagged("Cash") | Card, tagged("Cash") | tagged("Sepa"), {"type": "Sepa"}, "the value of type"),
    "array": (array(amount=int), array(amount=int, fee=int), [5, 1], "the field [1]"),
    "recursive model": (
        list[tree()],
        list[tree(gift=(bool, False))],
        [{"children": [{"gift": True}]}],
        "the field [0].children[0].gift",
    ),
    "model in a dictionary": (
        dict[str, OldModel],
        dict[str, NewModel],
        {"first": {"amount": 5, "dry_run": True}},
        "the field first.dry_run",
    ),
}

KNOWN: dict[str, tuple[Any, Any, Any]] = {
    "key in a dictionary": (
        record(refund=OldRefund | None, tags=dict[str, int]),
        record(refund=NewRefund | None, tags=dict[str, int]),
        {"refund": None, "tags": {"dry_run": 1}},
    ),
    "value in a string": (
        record(pay=Literal["card"], note=str),
        record(pay=Literal["card", "sepa"], note=str),
        {"pay": "card", "note": "sepa"},
    ),
    "true is not one": (
        record(level=Literal[0], gift=bool),
        record(level=Literal[0, 1], gift=bool),
        {"level": 0, "gift": True},
    ),
    "literal became a string": (record(pay=str), record(pay=Literal["card"]), {"pay": "card"}),
}


def receive(app: App, t: Harness, began_with: Any, own: Any, event: Any) -> Job[Any]:
    job = receiver(app, began_with).enqueue()
    t.run_until_idle()
    receiver(app, own)
    app.emit("refund", event)
    t.run_until_idle()
    return job


@one_engine
@pytest.mark.parametrize(("old", "new", "event", "unknown"), NEWER.values(), ids=list(NEWER))
def test_event_waits_for_the_code_that_declares_it(app: App, t: Harness, old: Any, new: Any, event: Any, unknown: str):
    job = receive(app, t, new, old, event)
    assert waits_for_newer_code(app, job)
    assert f"did not know {unknown}" in str(job.info().error)


@one_engine
@pytest.mark.parametrize(("own", "other", "event"), KNOWN.values(), ids=list(KNOWN))
def test_name_or_value_in_another_place_causes_no_delay(app: App, t: Harness, own: Any, other: Any, event: Any):
    assert receive(app, t, other, own, {**event, "sender": "shop"}).state == "succeeded"
