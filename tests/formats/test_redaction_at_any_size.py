"""A secret that is hidden in a short value is also hidden in a long one, in quoted text, and across a cut."""

import json
import random
import shlex
import string
import tracemalloc
from collections import defaultdict
from collections.abc import Callable, Iterator
from pprint import pformat
from subprocess import list2cmdline
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from relet.formats.excerpts import json_beginning, storable_fields
from relet.formats.redact import HIDDEN, redact, redact_value
from relet.formats.textsafe import clip, shown
from relet.records.record import MAX_DISPLAY_CHARS, decode_object, redact_data
from relet.rules.monitoring.cause import display_line
from relet.rules.why.words import in_parentheses

SECRET_LETTERS = "QZ"
"""Secrets consist of these letters, and nothing else contains them, so even one character of a secret is noticed."""
LOG_FIELDS_CHARS = 8_000

NAMES = ("password", "API Key", "user[password]", "token (old)", "2fa_token", "X-Api-Key", "smtp_pass", "clé secret")
TEXTS = (
    "api_key={}",
    "token: {}",
    "pin:\n    {}",
    "password: hunter\npwd = {}",
    "pwd='{0} {0}'",
    'pwd="{0}\\"{0} {0}"',
    'pwd="{0}\\\\" token="{0}"',
    "--password\t{}",
    "Cookie: a={0}; b={0}",
    "Authorization: Basic {0} {0}",
    "Bearer\t{}",
    "postgresql://ann:{}@db/shop",
    "“ghp_{}”",
    "sk_live_{}",
    "https://files/a?X-Amz-Expires=60&X-Amz-Signature={}",
    "AccountName=shop;AccountKey={0}/{0}==;EndpointSuffix=net",
    "curl -sS -u ann:{} https://shop",
    "eyJ{0}.{0}.{0}",
    "-----BEGIN PRIVATE KEY-----\n{0}\n{0}\n{0}\n-----END PRIVATE KEY-----",
)
ARGUMENTS = (
    ["--password={0}"],
    ["--password", "{0}"],
    ["--api-key", "{0} {0}"],
    ["PGPASSWORD={0}"],
    ["-d", "client_secret={0}"],
    ["-d", "a=1&token={0}&pin={0}"],
    ["-d", '{{"password": "{0} {0}"}}'],
    ["-H", "X-Api-Key: {0}"],
    ["-H", "X-Api-Secret:{0}"],
    ["-H", "Authorization: Basic {0}"],
    ["-H", "Authorization:Basic {0}"],
    ["-H", "Cookie:a={0}; b={0}"],
    ["-u", "ann:{0}"],
    ["--proxy-user", "ann:{0} {0}"],
    ["--connection-string", "AccountName=shop;AccountKey={0}=="],
    ["https://ann:{0}@shop/a?X-Amz-Signature={0}"],
    ["--token="],
    ["--verbose"],
)
"""Arguments of a command. All but the last two contain a secret."""
QUOTINGS: tuple[Callable[[Any], str], ...] = (
    repr,
    ascii,
    json.dumps,
    lambda value: json.dumps(value, indent=2),
    lambda value: repr(json.dumps(value).encode()),
    lambda value: json.dumps(repr(value)),
    lambda value: pformat(value, width=10_000),
)


class Sample(NamedTuple):
    """A short value that contains a secret."""

    value: Any
    rng: random.Random


def samples(seed: int) -> Iterator[Sample]:
    rng = random.Random(seed)

    def secret() -> str:
        return "".join(rng.choices(SECRET_LETTERS, k=rng.randint(24, 40)))

    def named(name: str) -> Any:
        odd = f"{secret()}{rng.choice(string.punctuation)} {secret()}"
        return rng.choice(({name: odd}, {name: {"a": "x)]}", "b": [secret()]}}, [(name, odd)]))

    texts = [rng.choice(("", "a b\n", "a\r\n", "a\t", "a\0")) + text.format(secret()) for text in TEXTS]
    for value in (*texts, *map(named, NAMES), [texts[0], "b"]):
        assert has_secret(value)
        assert not has_secret(redact_value(value)), value
        yield Sample(value, rng)


def has_secret(output: object) -> bool:
    return any(letter in str(output) for letter in SECRET_LETTERS)


def padding(rng: random.Random, chars: int) -> Any:
    """Return a string or a list whose JSON has about this many characters."""
    return rng.choice(("x" * chars, "word " * (chars // 5), ["x" * 97] * (chars // 100) + ["x" * (chars % 100)]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_secret_is_hidden_wherever_it_lies_in_a_large_value(seed: int) -> None:
    for value, rng in samples(seed):
        for before in (0, MAX_DISPLAY_CHARS - rng.randint(15, 90)):
            large = {"a": padding(rng, before), "b": value, "c": padding(rng, MAX_DISPLAY_CHARS)}
            assert not has_secret(redact_data(large)), (value, before)


@pytest.mark.parametrize("seed", range(3))
def test_secret_is_hidden_in_quoted_text(seed: int) -> None:
    for value, _ in samples(seed):
        for quote in QUOTINGS:
            once = redact(f"cannot parse {quote(value)}")
            assert not has_secret(once), quote(value)
            assert redact(once) == once


@pytest.mark.parametrize("seed", range(3))
def test_every_secret_of_a_command_is_hidden_in_any_order_and_quoting(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(150):
        arguments = rng.choices(ARGUMENTS, k=rng.randint(2, 6))
        words = ["curl", *(word.format(SECRET_LETTERS * 4) for argument in arguments for word in argument)]
        for command in (words, shlex.join(words), list2cmdline(words)):
            for text in (str(command), rng.choice(QUOTINGS)(command)):
                assert not has_secret(redact(f"Command '{text}' returned non-zero exit status 22.")), text


@pytest.mark.parametrize("seed", range(3))
def test_secret_is_hidden_in_text_that_was_cut_before_it_is_redacted(seed: int) -> None:
    for value, rng in samples(seed):
        text = rng.choice(QUOTINGS)(value)
        for inside in rng.sample(range(len(text)), 8):
            cuts = (
                clip(f"{'.' * (135 - inside)} {text} {'.' * 500}", 300),
                clip(f"{'.' * 500} {text} {'.' * (135 - inside)}", 300),
                in_parentheses(f"{'.' * (200 - inside)} {text}"),
                display_line(f"password={'x' * (390 - inside)} {text}"[:400]),  # Some statements cut errors so.
                shown(["." * (50 - inside), value]),
            )
            assert [cut for cut in map(redact, cuts) if has_secret(cut)] == [], text


@pytest.mark.parametrize("seed", range(3))
def test_secret_is_hidden_wherever_it_lies_in_long_log_fields(seed: int) -> None:
    for value, rng in samples(seed):
        near_cut = LOG_FIELDS_CHARS // 4 - rng.randint(30, 110)
        for before, after in ((0, 9_000), (9_000, 0), (near_cut, 9_000), (9_000, near_cut)):
            fields = {"a": padding(rng, before), "b": value, "c": padding(rng, after)}
            stored = storable_fields(fields, LOG_FIELDS_CHARS)
            assert not has_secret(redact_data(decode_object(stored))), (value, before, after)


@pytest.mark.parametrize("secret", ["Q" * 20_000, ["Q"] * 20_000], ids=["text", "list"])
def test_secret_that_is_longer_than_the_limit_is_hidden(secret: object) -> None:
    for value in ({"API Key": secret}, {"headers": [("Cookie", str(secret))]}):
        assert not has_secret(redact_data(value))
        assert not has_secret(storable_fields(value, LOG_FIELDS_CHARS))


def test_secret_that_is_a_key_of_a_large_dictionary_is_hidden() -> None:
    assert not has_secret(redact_data({f"https://ann:QZ@host/{n}": 200 for n in range(2_000)}))


@pytest.mark.parametrize(
    "value",
    ["é\n" * 9_000, list(range(9_000)), [[]] * 9_000, [("a", "b")] * 9_000, {str(n): {"n": [n]} for n in range(9_000)}],
    ids=["text", "numbers", "empty lists", "pairs", "dictionaries"],
)
def test_large_value_without_secrets_is_shown_as_a_part_of_its_json(value: object) -> None:
    text = msgspec.json.encode({"value": value}).decode()
    assert redact_data({"value": value}) == f"{text[:MAX_DISPLAY_CHARS]}… ({len(text):,} characters)"
    head, mark, tail = decode_object(storable_fields({"value": value}, LOG_FIELDS_CHARS))["clipped"].split("\n")
    assert (head, mark, tail) == (text[: len(head)], f"… {len(text):,} characters, shortened …", text[-len(tail) :])
    assert min(len(head), len(tail)) > 1_900


def test_long_log_fields_may_hold_values_that_are_not_json() -> None:
    class Score(float): ...

    class Login(msgspec.Struct):
        pin: str

    fields = {"score": Score(1.5), "at": UUID(int=1), "login": Login("QZ"), "tags": {1}, "text": "x" * 9_000}
    clipped = decode_object(storable_fields(fields, LOG_FIELDS_CHARS))["clipped"]
    assert clipped.startswith(f'{{"score":"1.5","at":"{UUID(int=1)}","login":{{"pin":"{HIDDEN}"}},"tags":[1],"text":"x')


def test_only_the_shown_part_of_a_large_value_is_read() -> None:
    value: Any = ["x" * 1_000_000]
    for _ in range(60):
        value = [value, value, value]  # Nothing could read all of this.
    tracemalloc.start()
    try:
        assert json_beginning(value, 100) == "[" * 61 + '"' + "x" * 38
        assert tracemalloc.get_traced_memory()[1] < 200_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("text", "hidden"),
    [
        (r"pwd=Xy\t9\nKq end", f"pwd={HIDDEN} end"),
        (r"C:\token=Kq end", rf"C:\token={HIDDEN} end"),
        (r'{"pwd": "Kq\\", "n": 1}', f'{{"pwd": "{HIDDEN}", "n": 1}}'),
    ],
)
def test_backslash_that_begins_no_escape_changes_nothing(text: str, hidden: str) -> None:
    assert redact(text) == hidden


@pytest.mark.parametrize(
    "row",
    [
        '{"authorization_code": null, "status": "failed"}, ',
        '{"authorization_id": 17, "status": "failed, and will be tried again later"}, ',
        "Visit(cookie_consent=True, page='/the/address/of/a/page'), ",
        "Unexpected token: (\nand some more text about it\n",
        "Unexpected token: 'x\n" + "some more text about it\n" * 250,
    ],
    ids=["null", "number", "repr", "open bracket", "open quote"],
)
def test_cut_loses_little_of_a_text_that_only_looks_secret(row: str) -> None:
    clipped = clip(f"{row * (5_000 // len(row) + 1)}the reason", 4_000)
    assert len(clipped) > 3_900
    assert clipped.endswith("the reason")


def test_long_log_fields_keep_what_follows_a_flag_with_a_secret_name() -> None:
    fields = {"charges": [{"id": n, "authorization_code": None} for n in range(400)], "outcome": "declined"}
    clipped = redact_data(decode_object(storable_fields(fields, LOG_FIELDS_CHARS)))["clipped"]
    assert len(clipped) > 3_900
    assert clipped.endswith('"outcome":"declined"}')


@pytest.mark.parametrize(
    "text",
    [
        "['This password is too short.', 'This password is too common.']",
        '["Secret Santa mug", "Kitchen", 0]',
        "{'cookie_consent': True, 'page': '/'}",
    ],
)
def test_ordinary_text_in_a_printed_list_or_dictionary_stays_visible(text: str) -> None:
    assert redact(text) == text


def test_only_the_stored_part_of_a_dictionary_subclass_is_converted() -> None:
    converted = []

    class Key:
        def __repr__(self) -> str:
            converted.append(self)
            return "key"

    json_beginning(defaultdict(list, {str(n): Key() for n in range(1_000)}), 100)
    assert len(converted) < 50
