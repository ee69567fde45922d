"""Generate text that is nearly valid, by damaging valid samples.

Random text almost never passes a parser's first check. A damaged sample reaches the checks behind it. Every run tries
the same texts, and `RELET_TEST_SCALE` multiplies their number.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import TypeVar

from relet.errors import UsageError
from tests.support.tiers import SCALE

T = TypeVar("T")

_PUNCTUATION = "-+*/,;:.=#$%@?!~_<>&|\\'\"`()[]{}"
_SPACES = (" ", "  ", "\t", "\n", "\r\n", "\x0b", "\x85", "\N{NO-BREAK SPACE}", "\N{LINE SEPARATOR}")
_ODD_CHARACTERS = (
    "\0",
    "\x7f",
    "\ufeff",
    "\udc80",
    "ß",
    "İ",
    "\N{KELVIN SIGN}",
    "²",
    "٣",
    "\N{FULLWIDTH DIGIT ONE}",
    "😀",
)
_NUMBERS = ("0", "00", "1", "7", "31", "60", "-1", "--1", "0.5", "1_0", "0x1f", "1e9", "1e999", "nan", "inf")
_HUGE_NUMBERS = (str(2**31), str(2**63), "9" * 19, "9" * 400, "9" * 5_000)  # `int` refuses more than 4,300 digits.
_FRAGMENTS = ((*_PUNCTUATION, *_SPACES), _ODD_CHARACTERS, _NUMBERS, _HUGE_NUMBERS)
_TOKEN = re.compile(r"[0-9]+|[A-Za-z_]+|.", re.DOTALL)


def mutations(samples: Sequence[str], count: int) -> Iterator[str]:
    """Yield the samples, and then `count` texts that differ from a sample by up to three edits."""
    random = Random(0)
    tokenized = [_TOKEN.findall(sample) for sample in samples]
    yield from samples
    for _ in range(count * SCALE):
        tokens = [*random.choice(tokenized)]
        for _ in range(random.choice((1, 1, 2, 3))):
            _edit(tokens, random.choice(tokenized), random)
        yield "".join(tokens)


def _edit(tokens: list[str], other: Sequence[str], random: Random) -> None:
    """Insert, replace or delete a few tokens. New tokens are troublesome fragments, or a piece of another sample."""
    at = random.randint(0, len(tokens))
    start = random.randrange(len(other))
    fragment = [random.choice(random.choice(_FRAGMENTS))]
    added = random.choice((fragment, fragment, other[start : start + random.randint(1, 4)], []))
    tokens[at : at + random.choice((0, 1, 1, 2))] = added


def fuzz(parse: Callable[[str], T], samples: Sequence[str], count: int = 1_000) -> Iterator[T]:
    """Parse mutations of the samples, and yield the values of the accepted ones.

    The samples themselves must be accepted. For a mutation, the only error allowed is a UsageError, which commands and
    pages show as a message.
    """
    accepted = 0
    for text in mutations(samples, count):
        try:
            value = parse(text)
        except Exception as error:
            if isinstance(error, UsageError) and text not in samples:
                continue
            error.add_note(f"The input was {text!a:.1000}")
            raise
        accepted += 1
        yield value
    assert accepted > len(samples), "every mutation was refused, so no round trip was tested"
