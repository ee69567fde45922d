"""A message from the old broker shows the same arguments as a call that goes to Relet directly."""

from datetime import datetime
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from kombu import Message
from kombu.serialization import dumps

from relet.contrib.celery.broker_move import received_message

OSLO = datetime(2030, 1, 2, 3, tzinfo=ZoneInfo("Europe/Oslo"))


class Money:
    def __json__(self):
        return "5 EUR"


def disguises(shop, args, kwargs=None, serializer="json", **options):
    """Return the texts that stand in for the arguments of a message, which has only headers, as on RabbitMQ."""
    sent = shop.celery.amqp.as_task_v2("id", "login", args, kwargs, **options)
    content_type, encoding, body = dumps(sent.body, serializer)
    message = Message(
        body, content_type=content_type, content_encoding=encoding, headers=sent.headers, delivery_info={}
    )
    properties = received_message(shop.celery, message, "celery").properties
    return [properties[name] for name in ("argsrepr", "kwargsrepr") if name in properties]


@pytest.mark.parametrize(
    "value",
    [
        (1, 2),
        OSLO,
        {1: "it's", 2: None},
        (Decimal("1.50"), UUID(int=7), -1.5, True, b"raw"),
        ((("deep",),),),
        ("many words " * 200, 1),
        ("x" * 2_000,),
        tuple(range(1_000)),
        [OSLO] * 50,
    ],
    ids=lambda value: str(value)[:20],
)
def test_value_that_json_changes_is_not_taken_for_a_disguise(shop, value):
    assert disguises(shop, (7, "hunter2", value), {"until": value}) == []


def test_pickled_object_is_not_taken_for_a_disguise(shop):
    shop.celery.conf.accept_content = ["pickle"]
    assert disguises(shop, (7, "hunter2", Money()), serializer="pickle") == []


@pytest.mark.parametrize(
    ("args", "argsrepr", "shown"),
    [
        (("4111",), "(card)", "(card)"),
        (("x" * 2_000,), "('...',)", "('...',)"),
        ((77, 7), "(77, '***')", "<hidden>"),
        ((7, OSLO), "(7, '***')", "<hidden>"),
        (("4111", *range(1_000)), repr(("***", *range(1_000))), "<hidden>"),
        (("hunter2", Money()), None, "<hidden>"),
    ],
    ids=["all", "long", "number", "date", "before the cut", "in doubt"],
)
def test_arguments_stay_hidden_if_the_text_lacks_a_value(shop, args, argsrepr, shown):
    assert disguises(shop, args, argsrepr=argsrepr) == [shown]
