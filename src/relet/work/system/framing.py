"""Frame the messages between processes on one host as JSON with a four-byte length prefix."""

from __future__ import annotations

from collections.abc import Iterator
from socket import socket

import msgspec

MAX_FRAME_BYTES = 256 * 1024 * 1024
"""The maximum size of a frame. A larger length means that other code has written to the socket."""


def frame(message: msgspec.Struct) -> bytes:
    """Encode a message as a length-prefixed frame."""
    body = msgspec.json.encode(message)
    return len(body).to_bytes(4, "big") + body


class FrameDecoder:
    """Splits a stream of bytes into length-prefixed frames."""

    def __init__(self) -> None:
        self._bytes = bytearray()

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add received bytes and yield each complete frame. Raises ValueError for an impossible frame length."""
        self._bytes += data
        while len(self._bytes) >= 4:
            size = int.from_bytes(self._bytes[:4], "big")
            if size > MAX_FRAME_BYTES:
                raise ValueError(
                    f"A message from another process cannot be read: its frame header gives a length of {size} bytes, "
                    f"which exceeds the maximum of {MAX_FRAME_BYTES}."
                )
            if len(self._bytes) < 4 + size:
                return
            body = bytes(self._bytes[4 : 4 + size])
            del self._bytes[: 4 + size]
            yield body


def read(sock: socket, frames: FrameDecoder) -> Iterator[bytes]:
    """Yield frames from a blocking socket until the other side closes it."""
    while data := sock.recv(65536):
        yield from frames.feed(data)
