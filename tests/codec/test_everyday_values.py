"""Values from pydantic, numpy and SQLModel arrive as they were sent."""

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from ipaddress import ip_address
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import AwareDatetime, BaseModel, Field, HttpUrl, IPvAnyAddress, SecretStr

from relet import App, Flow
from relet.codec import Codec, schema_of
from relet.errors import DefinitionError, PayloadError
from relet.testing import relet_test

# In pydantic 2.10.0, a URL from the constructor does not equal the same URL from a validator.
URL = pydantic.TypeAdapter(HttpUrl).validate_python("https://example.com/a")


class Card(BaseModel):
    kind: Literal["card"] = "card"
    amount: Decimal = Decimal(0)


class Bank(BaseModel):
    kind: Literal["bank"] = "bank"


class OtherBank(BaseModel):
    kind: Literal["bank"] = "bank"


class Search(BaseModel):
    text: str = None


@dataclass
class Link:
    url: HttpUrl


def codec_for(hint: Any) -> Codec:
    def task(value: hint) -> hint: ...

    return Codec.for_function(task)


def as_argument_and_result(hint: Any, value: Any) -> list[Any]:
    codec = codec_for(hint)
    return [codec.arguments(codec.encode_args((value,), {}))["value"], codec.decode_result(codec.encode_result(value))]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Card | Bank, Bank()),
        (Card | Bank | None, None),
        (Card | int, 3),
        (list[Annotated[Card | Bank, Field(discriminator="kind")]], [Bank(), Card(amount=Decimal("1.10"))]),
        (dict[str, HttpUrl], {"a": URL}),
        (Link, Link(URL)),
        (IPvAnyAddress, ip_address("192.0.2.1")),
        (AwareDatetime, datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Oslo"))),
        (Search, Search()),
    ],
)
def test_pydantic_value_arrives_unchanged(hint: Any, value: Any):
    assert repr(as_argument_and_result(hint, value)) == repr([value, value])
    assert all(map(schema_of, codec_for(hint).types))


@pytest.mark.parametrize(
    ("hint", "value"), [(Bank | OtherBank, OtherBank()), (Card | Bank, object()), (HttpUrl, "nonsense"), (Decimal, 0.1)]
)
def test_value_that_would_change_is_refused(hint: Any, value: Any):
    with pytest.raises(PayloadError):
        codec_for(hint).encode_args((value,), {})


@pytest.mark.parametrize("hint", [SecretStr, UUID | str, Card | App])
def test_other_hints_stay_unsupported(hint: Any):
    with pytest.raises(DefinitionError):
        codec_for(hint)


def test_pydantic_hints_work_for_every_kind_of_parameter():
    def task(a: HttpUrl | None = None, *b: Card | Bank, **c: HttpUrl) -> None: ...

    codec = Codec.for_function(task)
    assert codec.encode_args((), {}) == "{}"
    assert codec.decode_args(codec.encode_args((URL, Bank()), {"x": URL})) == ((URL, Bank()), {"x": URL})
    exact = codec.arguments('{"b":[{"kind":"card","amount":12345678901234567.89}]}')
    assert exact == {"b": [Card(amount=Decimal("12345678901234567.89"))]}


@pytest.mark.skipif(pydantic.VERSION.startswith("2.10."), reason="needs by_name")
@pytest.mark.parametrize("written", [None, "out"])
@pytest.mark.parametrize("default", [..., ""])
def test_validation_alias_is_read_back(written: str | None, default: Any):
    class Contact(BaseModel):
        name: str = Field(default, validation_alias="Name", serialization_alias=written)

    class Book(BaseModel):
        contacts: list[Contact]

    book = Book(contacts=[Contact(Name="x")])
    assert as_argument_and_result(Book, book) == [book, book]


def test_numbers_arrive_as_the_type_of_their_hint():
    np = pytest.importorskip("numpy")
    for hint, value, expected in [
        (Decimal, sum([]), Decimal(0)),
        (int, np.int64(3), 3),
        (float, np.float32(0.5), 0.5),
        (bool, np.True_, True),
        (Any, {"n": [np.uint8(3)]}, {"n": [3]}),
        (dict[int, int], {np.int64(1): np.int64(2)}, {1: 2}),
    ]:
        assert repr(as_argument_and_result(hint, value)) == repr([expected, expected])
    for value in (np.float32("nan"), np.uint64(2**63), np.timedelta64(1, "ns"), np.array([1])):
        with pytest.raises(PayloadError):
            codec_for(Any).encode_result(value)


def test_converted_values_give_the_same_unique_key():
    np = pytest.importorskip("numpy")
    app = App("sqlite:///:memory:")

    @app.task(unique="{number}:{amount}:{url}")
    def task(number: int, amount: Decimal, url: HttpUrl) -> None: ...

    with relet_test(app):
        assert task.enqueue(np.int64(1), 0, URL).id == task.enqueue(1, Decimal(0), URL).id


def test_flow_receives_an_event_whose_type_is_a_union_of_models():
    app = App("sqlite:///:memory:")

    @app.task
    def payment(flow: Flow) -> Card | Bank:
        return flow.wait_for("paid", Card | Bank)

    with relet_test(app) as t:
        job = payment.enqueue()
        app.emit("paid", {"kind": "invalid"})
        app.emit("paid", Bank())
        t.run_until_idle()
        assert job.result(0) == Bank()


def test_result_without_a_hint_may_hold_a_naive_datetime_or_a_url():
    naive = datetime.fromisoformat("2030-01-31T09:00:00")
    assert codec_for(Any).encode_result([naive, URL]) == '["2030-01-31T09:00:00","https://example.com/a"]'
    with pytest.raises(PayloadError, match="no time zone"):
        codec_for(datetime).encode_result(naive)


def test_sqlmodel_row_keeps_the_types_of_its_fields():
    sqlmodel = pytest.importorskip("sqlmodel")

    class Invoice(sqlmodel.SQLModel, table=True):
        id: int = sqlmodel.Field(default=None, primary_key=True)
        token: UUID = sqlmodel.Field(default_factory=uuid4)
        day: date
        total: Decimal

    def assert_arrives(hint: Any = Invoice) -> None:
        assert [each.model_dump() for each in as_argument_and_result(hint, row)] == [row.model_dump()] * 2

    row = Invoice(token=uuid4(), day=date(2030, 1, 31), total=Decimal("1.5"))
    assert_arrives()
    engine = sqlmodel.create_engine("sqlite://")
    Invoice.metadata.create_all(engine)
    with sqlmodel.Session(engine) as session:
        session.add(row)
        session.commit()
        assert_arrives()
        session.expire(row)
        codec = codec_for(Invoice)
        assert codec.decode_result(codec.encode_result(row)).day == date(2030, 1, 31)
    engine.dispose()


class Scored(BaseModel):
    meta: dict[str, Any]


def test_url_may_be_passed_as_text() -> None:
    def fetch(url: HttpUrl, mirrors: list[HttpUrl]) -> None: ...

    codec = Codec.for_function(fetch)
    assert codec.arguments(codec.encode_args((str(URL), [str(URL)]), {})) == {"url": URL, "mirrors": [URL]}
    with pytest.raises(PayloadError, match="valid URL"):
        codec.encode_args(("nowhere", []), {})


def test_union_of_models_with_the_same_fields_is_told_to_add_a_discriminator() -> None:
    def pay(method: Bank | OtherBank) -> None: ...

    with pytest.raises(PayloadError, match="discriminator"):
        Codec.for_function(pay).encode_args((OtherBank(),), {})


@pytest.mark.parametrize("hint", [dict, dict[str, Any], dict[str, Any] | None])
def test_result_may_hold_a_naive_datetime_where_its_hint_allows_anything(hint: Any) -> None:
    def report() -> hint: ...

    at = "2030-01-01T00:00:00"
    codec = Codec.for_function(report)
    assert codec.decode_result(codec.encode_result({"at": datetime.fromisoformat(at)})) == {"at": at}


@pytest.mark.skipif(pydantic.VERSION.startswith("2.10."), reason="needs pydantic 2.11")
def test_model_may_hold_numpy_scalars_where_its_hint_allows_anything() -> None:
    numpy = pytest.importorskip("numpy")

    def rank(value: Scored, other: Scored | Card) -> None: ...

    codec = Codec.for_function(rank)
    sent = Scored(meta={"score": numpy.float32(0.5), "hits": [numpy.int64(2)]})
    plain = Scored(meta={"score": 0.5, "hits": [2]})
    assert codec.encode_args((sent, sent), {}) == codec.encode_args((plain, plain), {})
    for invalid in (numpy.float32("nan"), numpy.ones(2), object()):
        with pytest.raises(PayloadError):
            codec.encode_args((Scored(meta={"score": invalid}), plain), {})
