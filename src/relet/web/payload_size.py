"""Refuse an oversized payload before it is parsed, which takes many times its size in memory."""

from __future__ import annotations

import codecs
from collections.abc import Collection

import msgspec
from starlette.requests import Request

from relet.codec import refuse

PAYLOAD_FIELDS = ("args", "patch", "value")
"""The fields of the API's requests that hold a job's arguments or an event's value."""


async def refuse_large_payload(request: Request, max_bytes: int, fields: Collection[str] = ()) -> None:
    """Raise PayloadError if one of these fields of a JSON body, or else the whole body, is far above `max_bytes`.

    The exact size is checked later, because a value can become shorter when it is encoded again.
    """
    body = (await request.body()).removeprefix(codecs.BOM_UTF8)
    if len(body) <= 2 * max_bytes:
        return
    try:
        members = msgspec.json.decode(body, type=dict[str, msgspec.Raw]) if fields else {"body": body}
        sizes = {name: _least_size(bytes(text)) for name, text in members.items() if not fields or name in fields}
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return  # The parser reports this error.
    for name, size in sizes.items():
        if size > 2 * max_bytes:
            advice = "store the data elsewhere and pass a reference to it"
            refuse(
                f"the request's {name}", "", f"it is {size:,} bytes of JSON, and {max_bytes:,} is the limit; {advice}"
            )


def _least_size(text: bytes) -> int:
    """Return the size of JSON text without whitespace. An escaped character of six bytes counts as one."""
    return len(msgspec.json.format(text, indent=-1)) - 5 * text.count(b"\\u")
