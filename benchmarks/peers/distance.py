"""Put a server on this machine further away, with a TCP relay that delays every request. It needs no privileges."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Thread
from urllib.parse import urlsplit

_CHUNK_BYTES = 1024 * 1024


@contextmanager
def distant(url: str, round_trip_ms: float) -> Iterator[str]:
    """Yield a URL that leads to the same server as `url`, but whose round trips take at least this much longer."""
    parts = urlsplit(url)
    server = parts.hostname or "127.0.0.1", parts.port or 0
    with socket.create_server(("127.0.0.1", 0)) as listener:
        Thread(target=_accept, args=(listener, server, round_trip_ms / 1000), daemon=True).start()
        user, at, _ = parts.netloc.rpartition("@")
        try:
            yield parts._replace(netloc=f"{user}{at}127.0.0.1:{listener.getsockname()[1]}").geturl()
        finally:
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)  # This wakes the thread that accepts connections.


def _accept(listener: socket.socket, server: tuple[str, int], delay_seconds: float) -> None:
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            Thread(target=_relay, args=(client, server, delay_seconds), daemon=True).start()


def _relay(client: socket.socket, address: tuple[str, int], delay_seconds: float) -> None:
    with client, suppress(OSError), socket.create_connection(address) as server:
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        replies = Thread(target=_copy, args=(server, client, 0), daemon=True)
        replies.start()
        _copy(client, server, delay_seconds)
        replies.join()


def _copy(source: socket.socket, target: socket.socket, delay_seconds: float) -> None:
    with suppress(OSError):
        while data := source.recv(_CHUNK_BYTES):
            if delay_seconds:
                time.sleep(delay_seconds)
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
