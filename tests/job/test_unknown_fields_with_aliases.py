"""A deploy that adds or removes an alias renames a field, so the other version must not run without the field."""

import json
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any
from uuid import UUID, uuid4

import pydantic
import pytest
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

from relet.errors import PayloadError
from relet.job.newer_code import unknown_in_arguments, unknown_in_result
from tests.job.test_exact_values import taking


class Aliased(pydantic.BaseModel, frozen=True):
    dry_run: bool = pydantic.Field(default=False, alias="dryRun")


class Generated(pydantic.BaseModel, alias_generator=to_camel):
    dry_run: bool = False


@dataclass
class Plain:
    dry_run: bool = False


class Options(TypedDict, total=False):
    dry_run: bool


@dataclass
class Annotating:
    dry_run: Annotated[bool, pydantic.Field(alias="dryRun")] = False


@pydantic.dataclasses.dataclass
class Validated:
    dry_run: bool = pydantic.Field(default=False, alias="dryRun")


def holding(hint: Any, **config: Any) -> Any:
    settings = pydantic.ConfigDict(alias_generator=to_camel, **config)
    return pydantic.create_model("Holder", __config__=settings, options=(hint, ...))


def arguments(value: Any) -> str:
    return json.dumps({"value": value})


CLASSES = [Aliased, Generated, Plain, Options, Annotating, Validated]


@pytest.mark.parametrize("cls", CLASSES)
def test_python_name_is_unknown_if_only_the_alias_is_read(cls: Any) -> None:
    codec = taking(holding(list[cls]))
    stored = {"options": [{"dryRun": False}, {"dry_run": True}]}
    with pytest.raises(PayloadError, match="only under its alias"):
        codec.decode_args(arguments(stored))
    assert unknown_in_arguments(codec, arguments(stored)) == "the argument value.options[1].dry_run"
    assert unknown_in_result(codec, json.dumps(stored), "the result") == "the field options[1].dry_run in the result"
    codec.check_args(arguments({"options": [{"dryRun": True}]}))


def test_python_name_of_a_required_field_is_left_to_newer_code() -> None:
    codec = taking(pydantic.create_model("Order", order_id=(int, pydantic.Field(alias="orderId"))))
    with pytest.raises(PayloadError, match="orderId: Field required"):
        codec.decode_args(arguments({"order_id": 7}))
    assert unknown_in_arguments(codec, arguments({"order_id": 7})) == "the value of the argument value.order_id"


@pytest.mark.parametrize("cls", [Plain, Options, Annotating])
def test_python_name_is_known_if_the_enclosing_model_populates_by_name(cls: Any) -> None:
    codec = taking(holding(cls, populate_by_name=True))
    [holder], _ = codec.decode_args(arguments({"options": {"dry_run": True}}))
    assert holder.model_dump() == {"options": {"dry_run": True}}


def test_python_name_is_known_if_a_validator_reads_it() -> None:
    rename = pydantic.BeforeValidator(lambda given: {"dryRun": given["dry_run"] == "yes"})
    [holder], _ = taking(holding(Annotated[Aliased, rename])).decode_args(arguments({"options": {"dry_run": "yes"}}))
    assert holder.options.dry_run


class Member(pydantic.BaseModel, frozen=True):
    number: int
    roles: frozenset[str] = pydantic.Field(default=frozenset("abcdef"), alias="Roles")


class Team(pydantic.BaseModel):
    name: str = pydantic.Field(serialization_alias="Name")
    members: frozenset[Member]


def test_stored_default_is_known_under_a_name_that_is_not_read() -> None:
    codec = taking(Team)
    team = Team(name="red", members=frozenset(Member(number=number) for number in range(5)))
    stored = json.loads(codec.encode_args((team,), {}))["value"]
    assert "roles" in stored["members"][0]

    # Another process may write the items of a set in another order.
    stored["members"].reverse()
    stored["members"][0]["roles"].reverse()
    assert codec.decode_args(arguments(stored)) == ((team,), {})


@pytest.mark.parametrize(("alias", "key"), [("serialization_alias", "Day"), ("validation_alias", "day")])
def test_key_that_the_model_writes_is_known_after_its_default_has_changed(alias: str, key: str) -> None:
    settings: dict[str, Any] = {alias: "Day"}
    codec = taking(pydantic.create_model("Report", day=(date, pydantic.Field(date(2030, 1, 2), **settings))))
    codec.check_args(arguments({key: "2030-01-01"}))


def test_stored_default_is_known_on_the_next_day() -> None:
    today = date(2030, 1, 1)

    class Report(pydantic.BaseModel):
        name: str = pydantic.Field(serialization_alias="Name")
        day: date = pydantic.Field(default_factory=lambda: today, alias="Day")

    codec = taking(Report)
    stored = codec.encode_args((Report(name="sales"),), {})
    assert '"day"' in stored
    today = date(2030, 1, 2)
    codec.check_args(stored)


@pytest.mark.parametrize(
    ("hint", "factory", "value"),
    [(UUID, uuid4, str(UUID(int=7))), (list[int], list, [1]), (date, date.today, "2020-01-31")],
)
def test_python_name_of_a_field_with_a_default_factory_is_unknown(hint: Any, factory: Any, value: Any) -> None:
    codec = taking(pydantic.create_model("Order", key=(hint, pydantic.Field(default_factory=factory, alias="Key"))))
    assert codec.unknown_argument(arguments({"key": value})) == "value.key"


def test_stored_default_is_known_on_a_host_with_another_default() -> None:
    def codec_and_value(region: str) -> Any:
        place = pydantic.create_model("Place", region=(str, pydantic.Field(region, alias="Region")))
        user = pydantic.create_model("User", name=(str, pydantic.Field(serialization_alias="Name")))
        return taking(tuple[user, place]), (user(name="ann"), place())

    sender, value = codec_and_value("eu")
    stored = sender.encode_args((value,), {})
    assert '"region"' in stored
    codec_and_value("us")[0].check_args(stored)


def test_model_with_an_invalid_default_is_stored_by_names_and_read_again() -> None:
    cls = pydantic.create_model("Filter", max_age=(int, pydantic.Field(None, alias="maxAge")))
    codec = taking(tuple[cls, Aliased])
    value = (cls(), Aliased())
    stored = codec.encode_args((value,), {})
    assert json.loads(stored) == {"value": [{"max_age": None}, {"dry_run": False}]}
    assert codec.decode_args(stored) == ((value,), {})


def test_stored_default_is_known_inside_a_string_that_holds_json() -> None:
    class Message(pydantic.BaseModel):
        name: str = pydantic.Field(serialization_alias="Name")
        body: pydantic.Json[Aliased]

    codec = taking(Message)
    message = Message.model_validate({"name": "hello", "body": "{}"})
    assert codec.decode_args(codec.encode_args((message,), {})) == ((message,), {})


def test_python_name_is_unknown_inside_a_string_that_holds_json() -> None:
    codec = taking(holding(Annotated[Aliased, pydantic.Json()]))
    assert codec.unknown_argument(arguments({"options": '{"dry_run": true}'})) == "value.options.dry_run"


@dataclass
class Renamed:
    dry_run: Annotated[bool, pydantic.Field(alias="simulate")] = False


class RenamedModel(pydantic.BaseModel, alias_generator=to_camel):
    dry_run: bool = pydantic.Field(default=False, validation_alias="simulate", serialization_alias="simulate")


@pytest.mark.parametrize("cls", [Renamed, RenamedModel])
def test_generated_alias_is_unknown_if_the_field_overrides_it(cls: Any) -> None:
    assert taking(holding(cls)).unknown_argument(arguments({"options": {"dryRun": True}})) == "value.options.dryRun"


def test_generated_alias_of_a_pydantic_dataclass_is_known() -> None:
    @pydantic.dataclasses.dataclass(config=pydantic.ConfigDict(alias_generator=to_camel))
    class Settings:
        dry_run: bool = False

    taking(holding(Settings)).check_args(arguments({"options": {"dryRun": True}}))


def test_alias_is_unknown_outside_of_a_model_because_msgspec_reads_only_names() -> None:
    codec = taking(Validated)
    assert codec.unknown_argument(arguments({"dryRun": True})) == "value.dryRun"
    assert codec.decode_args(arguments({"dry_run": True}))[0][0].dry_run
