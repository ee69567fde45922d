"""Parse JSON without losing the digits of its numbers.

JSON parsers turn `12345678901234567.89` into a float, which rounds it. Relet parses requests, files and command lines
before it knows which numbers are meant for a `Decimal`. It therefore keeps each number's text, and stores that text.
The task's type hint then decides how the number is read.
"""

from __future__ import annotations

import math
import re
from typing import Any

import msgspec

_MAX_CHARS = 10_000
_HUGE_EXPONENT = re.compile("[eE][-+]?0*[1-9][0-9]{3}")


class WrittenNumber(float):
    """A float that remembers the JSON text from which it was parsed, because the float alone would not reproduce it.

    msgspec neither encodes nor converts a subclass of `float` by itself. `payload.json_hook` encodes it, and
    `numbers.with_plain_floats` prepares it for `msgspec.convert`.
    """

    text: str

    def as_json(self) -> msgspec.Raw:
        """Return the number as it was written. Raises ValueError if PostgreSQL might not be able to read it as JSON."""
        if len(self.text) > _MAX_CHARS or _HUGE_EXPONENT.search(self.text):
            raise ValueError("a number has too many digits or too large an exponent; pass it as text")
        return msgspec.Raw(self.text)


def parse_number(text: str) -> float:
    """Parse a JSON number that has a fraction or an exponent. Pass this as `parse_float` to `json.loads`."""
    number = float(text)
    if math.isinf(number) or msgspec.json.encode(number) == text.encode():
        return number
    written = WrittenNumber(number)
    written.text = text
    return written


def parse_finite_number(text: str) -> float:
    """Parse like `parse_number`, but refuse a number that is too large for a float, as msgspec's decoders do."""
    number = parse_number(text)
    if math.isinf(number):
        raise msgspec.ValidationError("Number out of range")
    return number


decode_exactly = msgspec.json.Decoder(float_hook=parse_finite_number).decode
decode_object_exactly = msgspec.json.Decoder(dict[str, Any], float_hook=parse_finite_number).decode
