"""Test that the values of secret arguments are masked wherever a text repeats them."""

import json

import pytest

from relet.formats.secret_values import SecretValues


@pytest.mark.parametrize(
    ("arguments", "text", "masked"),
    [
        ({"password": "two words, more"}, "password=two words, more", "password=[redacted]"),
        ({"password": 'it\'s "new"\n2'}, repr('it\'s "new"\n2'), "'[redacted]'"),
        ({"password": "a b&c=d"}, "GET /in?p=a+b%26c%3Dd", "GET /in?p=[redacted]"),
        ({"options": [{"api_key": 1234567}]}, "no key 1234567", "no key [redacted]"),
        ({"headers": [["Authorization", "abcdefg"]]}, "got abcdefg", "got [redacted]"),
        ({"url": "postgresql://ann:hunter22@db/shop"}, "ann, hunter22", "ann, [redacted]"),
        ({"password": "hunter22", "api_key": "ab-hunter22-cd"}, "ab-hunter22-cd, hunter22", "[redacted], [redacted]"),
        ({"password": "in"}, "invalid", "invalid"),
        ({"name": "annabel", "max_tokens": 100000}, "annabel 100000", "annabel 100000"),
    ],
)
def test_only_secret_values_are_masked(arguments: object, text: str, masked: str):
    assert SecretValues([json.dumps(arguments)]).mask(text) == masked


def test_masked_json_stays_valid():
    fields = json.dumps({"a": 1234567, "b": ['is "1234567"', 1.5], "c": {"d": None}})
    masked = SecretValues(['{"password": 1234567}']).mask_json(fields)
    assert json.loads(masked) == {"a": "[redacted]", "b": ['is "[redacted]"', 1.5], "c": {"d": None}}
