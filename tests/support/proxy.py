"""A proxy between a client and PostgreSQL that understands the boundaries of protocol messages.

    with PostgresProxy(pg.url(name)) as proxy:
        proxy.trap(BACKEND, kind=b"C", containing=b"COMMIT")   # the reply to the next commit never arrives
        with pytest.raises(OperationalError):
            commit(proxy.url)

A trap fires once, at the n-th matching message in one direction on any connection, either before or after the message
is forwarded. It can cut that connection. It can fail it with a fatal error, as a pooler does when its server is gone.
Or it can turn the proxy into a black hole, which keeps connections open and forwards nothing.

The proxy declines TLS, because it must read the messages. With `version`, the server appears to have that version.

A message's kind is its type byte (https://www.postgresql.org/docs/current/protocol-message-formats.html). The client's
first message has none, and its kind is b"".
"""

import contextlib
import socket
import struct
import threading
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from types import TracebackType
from typing import Literal, Self
from urllib.parse import urlsplit, urlunsplit

Direction = Literal["frontend", "backend"]
FRONTEND: Direction = "frontend"
BACKEND: Direction = "backend"

_SSL_REQUEST, _GSS_REQUEST = 80877103, 80877104
_CHUNK = 65536
_FATAL = b"SFATAL\0VFATAL\0C08P01\0Mserver conn crashed?\0\0"


@dataclass(frozen=True)
class Message:
    """One protocol message: its type byte (b"" for a start-up) and all its bytes."""

    direction: Direction
    kind: bytes
    raw: bytes


@dataclass
class Trap:
    """An action to take at the `nth` matching message. `sprung` is set once it has been taken."""

    direction: Direction
    nth: int
    kind: bytes | None
    containing: bytes
    when: Literal["before", "after"]
    action: Literal["cut", "fail", "blackhole"]
    sprung: threading.Event = field(default_factory=threading.Event)

    def matches(self, message: Message) -> bool:
        """Whether this is a message that the trap counts."""
        return (
            message.direction == self.direction and self.kind in (None, message.kind) and self.containing in message.raw
        )


class PostgresProxy:
    """Listens on a free port of loopback and passes on to the server of `target_url`."""

    def __init__(self, target_url: str, version: str = "") -> None:
        target = urlsplit(target_url)
        self._target = (target.hostname or "127.0.0.1", target.port or 5432)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        user = target.netloc.rpartition("@")[0]
        self.url = urlunsplit(target._replace(netloc=f"{user}@127.0.0.1:{self.port}" if user else f":{self.port}"))
        self._version = version.encode()
        self._lock = threading.Lock()
        self._flowing = threading.Event()
        self._flowing.set()
        self._refusing = False
        self._silence: threading.Event | None = None
        self._traps: list[Trap] = []
        self._kinds: dict[Direction, list[bytes]] = {FRONTEND: [], BACKEND: []}
        self._connections: list[_Connection] = []
        self._acceptor = threading.Thread(target=self._accept, name="proxy-accept", daemon=True)
        self._acceptor.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def trap(
        self,
        direction: Direction,
        nth: int = 1,
        *,
        kind: bytes | None = None,
        containing: bytes = b"",
        when: Literal["before", "after"] = "before",
        action: Literal["cut", "fail", "blackhole"] = "cut",
    ) -> Trap:
        """Lay a trap for the nth matching message from now on."""
        trap = Trap(direction, nth, kind, containing, when, action)
        with self._lock:
            self._traps.append(trap)
        return trap

    def cut(self) -> None:
        """Cut every open connection. New connections are still accepted."""
        for connection in self._standing():
            connection.cut()

    def refuse(self) -> None:
        """Cut every connection, and end new ones at once, until `restore`."""
        self.refuse_new()
        self.cut()

    def refuse_new(self) -> None:
        """Keep the open connections, but end new ones at once, until `restore`."""
        self._refusing = True

    def blackhole(self) -> None:
        """Forward nothing and close nothing until `restore`. Data that arrives meanwhile is buffered."""
        self._flowing.clear()

    @contextlib.contextmanager
    def silence_busy_connection(self) -> Generator[None]:
        """During the block, hold back everything on the next connection that sends data. All others keep working."""
        self._silence = released = threading.Event()
        try:
            yield
        finally:
            released.set()

    def lose_server(self) -> None:
        """End the sessions of the open connections, whose clients hear nothing more. New connections work."""
        for connection in self._standing():
            connection.lose_server()

    def restore(self) -> None:
        """Forward again, starting with the buffered data, and remove the traps that have not fired."""
        with self._lock:
            self._traps.clear()
        self._refusing = False
        self._flowing.set()

    def kinds(self, direction: Direction) -> list[bytes]:
        """The kinds of all messages that came from this side since the start or `forget`, in order."""
        with self._lock:
            return list(self._kinds[direction])

    def traffic(self) -> tuple[int, int]:
        """Return the numbers of round trips and of completed statements since the start or `forget`."""
        replies = self.kinds(BACKEND)
        return replies.count(b"Z"), replies.count(b"C")

    def open_connections(self) -> int:
        """Return the number of connections that have not ended yet."""
        return sum(connection.alive() for connection in self._standing())

    def forget(self) -> None:
        """Forget the messages recorded so far."""
        with self._lock:
            for kinds in self._kinds.values():
                kinds.clear()

    def close(self) -> None:
        """End the proxy and every connection through it."""
        self._refusing = True
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # This wakes the thread that accepts connections.
        self._listener.close()
        self._acceptor.join(5)
        for connection in self._standing():
            connection.close()
        self._flowing.set()
        for connection in self._standing():
            connection.join()

    def _standing(self) -> "list[_Connection]":
        with self._lock:
            return list(self._connections)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self._refusing:
                    client.close()
                    continue
                self._connect(client)

    def _connect(self, client: socket.socket) -> None:
        try:
            server = socket.create_connection(self._target, timeout=5)
        except OSError:
            client.close()
            return
        server.settimeout(None)
        connection = _Connection(self, client, server)
        with self._lock:
            self._connections = [one for one in self._connections if one.alive()]
            self._connections.append(connection)
        connection.start()

    def note(self, message: Message) -> Trap | None:
        """Record a message, and return the trap that it fires, if any."""
        with self._lock:
            self._kinds[message.direction].append(message.kind)
            for trap in self._traps:
                if trap.matches(message):
                    trap.nth -= 1
                    if trap.nth == 0:
                        self._traps.remove(trap)
                        return trap
        return None

    def bytes_to_forward(self, message: Message) -> bytes:
        """Return the bytes to forward for a message."""
        if not self._version or message.kind != b"S" or not message.raw[5:].startswith(b"server_version\0"):
            return message.raw
        body = b"server_version\0" + self._version + b"\0"
        return b"S" + struct.pack("!I", 4 + len(body)) + body

    def await_flow(self) -> None:
        """Wait while the proxy is a black hole, or the calling connection is silenced."""
        with self._lock:
            released, self._silence = self._silence, None
        if released is not None:
            released.wait()
        self._flowing.wait()


class _Connection:
    """One client, one server, and a thread for each direction."""

    def __init__(self, proxy: PostgresProxy, client: socket.socket, server: socket.socket) -> None:
        self._proxy = proxy
        self._client, self._server = client, server
        self._is_cut = self._is_lost = False
        self._lock = threading.Lock()
        self._open_directions = 2
        self._threads = [
            threading.Thread(target=self._carry, args=(FRONTEND, client, server), name="proxy-up", daemon=True),
            threading.Thread(target=self._carry, args=(BACKEND, server, client), name="proxy-down", daemon=True),
        ]
        for side in (client, server):
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def alive(self) -> bool:
        return any(thread.is_alive() for thread in self._threads)

    def join(self) -> None:
        for thread in self._threads:
            thread.join(5)

    def cut(self) -> None:
        """Both sides see the end of the stream after what was sent; what they still send is thrown away.

        A plain close would answer unread bytes with a reset, and a reset can destroy what was delivered before.
        """
        self._is_cut = True
        for side in (self._client, self._server):
            _quietly(side, socket.SHUT_WR)

    def lose_server(self) -> None:
        self._is_cut = self._is_lost = True
        _quietly(self._server, socket.SHUT_RDWR)

    def close(self) -> None:
        self._is_cut = True
        for side in (self._client, self._server):
            _quietly(side, socket.SHUT_RDWR)

    def _carry(self, direction: Direction, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for batch in _messages(direction, source):
                self._proxy.await_flow()
                if not self._is_lost:
                    self._pass_on(batch, sink)
        if not self._is_cut:
            _quietly(sink, socket.SHUT_WR)
        with self._lock:
            self._open_directions -= 1
            if not self._open_directions:
                self._client.close()
                self._server.close()

    def _pass_on(self, batch: list[Message], sink: socket.socket) -> None:
        """Send the messages of one read together, splitting them only where a trap fires."""
        ready = bytearray()
        for message in batch:
            trap = self._proxy.note(message)
            if trap is None or trap.when == "after":
                ready += self._proxy.bytes_to_forward(message)
            if trap is None:
                continue
            self._stop(trap)  # Stop before the last message is sent, or its reply might still get through.
            with contextlib.suppress(OSError):  # The trap counts as fired even if the other side has gone.
                sink.sendall(ready)
            ready.clear()
            self._spring(trap)
            if trap.when == "before":
                ready += message.raw
        self._send(ready, sink)

    def _stop(self, trap: Trap) -> None:
        """Stop forwarding in both directions."""
        if trap.action in ("cut", "fail"):
            self._is_cut = True
        else:
            self._proxy.blackhole()

    def _spring(self, trap: Trap) -> None:
        """Fire a trap. Forwarding stops before `sprung` is set, and `sprung` is set before either side can notice."""
        trap.sprung.set()
        if trap.action in ("cut", "fail"):
            if trap.action == "fail":
                self._client.sendall(b"E" + struct.pack("!I", 4 + len(_FATAL)) + _FATAL)
            self.cut()
        else:
            self._proxy.await_flow()

    def _send(self, data: bytearray, sink: socket.socket) -> None:
        if data and not self._is_cut:
            sink.sendall(data)


def _messages(direction: Direction, source: socket.socket) -> Iterator[list[Message]]:
    """Yield the complete messages of each read from a socket, until the stream ends."""
    if direction == FRONTEND:
        start = _start_up(source)
        if start is None:
            return
        yield [start]
    unread = bytearray()
    while chunk := source.recv(_CHUNK):
        unread += chunk
        batch, taken = [], 0
        while len(unread) - taken >= 5:
            (length,) = struct.unpack_from("!I", unread, taken + 1)
            end = taken + 1 + length
            if end > len(unread):
                break
            batch.append(Message(direction, bytes(unread[taken : taken + 1]), bytes(unread[taken:end])))
            taken = end
        del unread[:taken]
        if batch:
            yield batch


def _start_up(source: socket.socket) -> Message | None:
    """The client's first message, which has no type byte; requests to encrypt are declined here."""
    while head := source.recv(8, socket.MSG_WAITALL):
        length, code = struct.unpack("!II", head)
        if code in (_SSL_REQUEST, _GSS_REQUEST):
            source.sendall(b"N")
            continue
        rest = source.recv(length - 8, socket.MSG_WAITALL) if length > 8 else b""
        return Message(FRONTEND, b"", head + rest)
    return None


def _quietly(side: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):
        side.shutdown(how)
