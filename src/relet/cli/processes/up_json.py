"""Format the output of `relet up` as one JSON object per line, for a log collector."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import TextIO

import msgspec

from relet.runtime.clock import SECOND, SystemClock

PROCESS_FIELD = "up_process"
_OBJECT = msgspec.json.Decoder(dict[str, msgspec.Raw])


def json_line(process: str, text: str) -> str:
    """Return a line of output as a JSON object that names its process. Other text becomes the object's `message`."""
    try:
        fields = _OBJECT.decode(text)
    except (msgspec.DecodeError, RecursionError):
        at = datetime.fromtimestamp(SystemClock().now() / SECOND, UTC).isoformat(timespec="milliseconds")
        return json.dumps({"at": at, "message": text, PROCESS_FIELD: process}, ensure_ascii=False)
    # Append the field as text, so that the program's own values stay exactly as it wrote them.
    separator = ", " if fields else ""
    return f'{text.strip().removesuffix("}")}{separator}"{PROCESS_FIELD}": {json.dumps(process)}}}'


class JsonMessages:
    """A minimal text stream that writes each message of a command, such as an error, as one JSON object."""

    def __init__(self, stream: TextIO, process: str) -> None:
        self._stream = stream
        self._process = process

    def write(self, text: str) -> None:
        self._stream.write(json_line(self._process, text.rstrip()) + "\n")

    def flush(self) -> None:
        self._stream.flush()
