"""The requests that control a running supervisor, and the Unix socket over which `relet up ...` sends them.

The supervisor's own threads send requests with `Supervisor.post`. On the socket, a request and its answer are each one
line of JSON. Only the supervisor's user and root may connect.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from selectors import EVENT_READ, BaseSelector

import msgspec

from relet.errors import Refused
from relet.records.slots import SlotInfo
from relet.supervise.state_dir import StateDirectory

MAX_REQUEST_BYTES = 64 * 1024
MAX_PENDING_CLIENTS = 64
"""The maximum number of clients that may be sending a request at once. Beyond it, the oldest is disconnected."""


class _Named(msgspec.Struct, frozen=True):
    names: tuple[str, ...] = ()
    """The names of the programs or program instances that the request applies to. Empty means all."""


class AskStatus(_Named, tag="status", frozen=True):
    """A request for the status of the named programs, or of individual processes of those programs."""


class Reload(_Named, tag="reload", frozen=True):
    """A request to read the configuration again and replace the processes, one program instance at a time.

    The reload is aborted at the first new process that does not become ready, as after a failed check of the flows.
    """

    skips_flow_check: bool = False
    """Whether the check of unfinished flows only reports, as it does at a start."""


class Restart(_Named, tag="restart", frozen=True):
    """A request to stop the named supervised processes and start them again, including stopped and errored ones."""


class Start(_Named, tag="start", frozen=True):
    """A request to start the named supervised processes if they are stopped or errored."""


class Stop(_Named, tag="stop", frozen=True):
    """A request to stop the named supervised processes and leave them stopped."""


class Delete(_Named, tag="delete", frozen=True):
    """A request to stop the named supervised processes and remove them until the configuration is read again."""


class Scale(msgspec.Struct, tag="scale", frozen=True):
    """A request to change how many instances of a program run. `going` is as in `Fleet.scale`."""

    name: str
    instances: int
    going: tuple[int, ...] = ()


class End(msgspec.Struct, tag="end", frozen=True):
    """A request to stop all supervised programs and then the supervisor itself."""


Request = AskStatus | Reload | Restart | Start | Stop | Delete | Scale | End


class Answer(msgspec.Struct, frozen=True):
    """The supervisor's answer to a control request. If `good` is false, `said` holds the error message."""

    good: bool = True
    said: str = ""
    slots: tuple[SlotInfo, ...] = ()
    """The current status of each program instance that the request named."""
    pid: int = 0
    """The supervisor's process id."""
    folder: bytes = b""
    """The supervisor's working directory, if it is known."""
    is_folder_used: bool = True
    """Whether one of those programs starts in or below `folder`. One whose `cwd` names a link may have left it."""
    has_linked_python_path: bool = False
    """Whether PYTHONPATH leads through a link, by which a program in the old folder may find a new release's code."""
    warning: str = ""
    """Why a reload went ahead in the old release. The supervisor has also logged it."""


Reply = Callable[[Answer], None]
"""A callback that delivers the answer to a request. It is called once, either immediately or later."""
Perform = Callable[[Request, Reply], None]


class ControlSocket:
    """The server side of the control socket. A client that waits for a slow request blocks no other client."""

    def __init__(self, state_dir: StateDirectory, selector: BaseSelector, perform: Perform) -> None:
        self._selector = selector
        self._perform = perform
        self._pending: dict[socket.socket, None] = {}
        self._listening = state_dir.listen()
        selector.register(self._listening, EVENT_READ, self._accept)

    def close(self) -> None:
        """Stop listening, and disconnect the clients that are still sending a request."""
        if self._listening.fileno() >= 0:
            self._selector.unregister(self._listening)
            self._listening.close()
        for connection in tuple(self._pending):
            self._unregister(connection)
            connection.close()

    def _accept(self) -> None:
        with suppress(OSError):
            connection, _ = self._listening.accept()
            if _peer_uid(connection) not in (os.getuid(), 0):
                connection.close()
                return
            connection.setblocking(False)
            buffer = bytearray()
            self._selector.register(connection, EVENT_READ, lambda: self._read(connection, buffer))
            self._pending[connection] = None
            if len(self._pending) > MAX_PENDING_CLIENTS:
                oldest = next(iter(self._pending))
                self._unregister(oldest)
                oldest.close()

    def _read(self, connection: socket.socket, buffer: bytearray) -> None:
        try:
            data = connection.recv(MAX_REQUEST_BYTES)
        except OSError:
            data = b""
        buffer += data
        if data and b"\n" not in buffer and len(buffer) < MAX_REQUEST_BYTES:
            return
        self._unregister(connection)
        try:
            request: Request = msgspec.json.decode(bytes(buffer), type=Request)
        except (msgspec.DecodeError, RecursionError) as error:
            message = f"This supervisor does not understand the request: {error}. It may run another version of Relet."
            _send_answer(connection, Answer(False, message))
            return
        self._perform(request, lambda answer: _send_answer(connection, answer))

    def _unregister(self, connection: socket.socket) -> None:
        del self._pending[connection]
        self._selector.unregister(connection)


def _send_answer(connection: socket.socket, answer: Answer) -> None:
    """Send the answer and close the connection. A client that has disconnected is ignored.

    An answer has about a kilobyte for each program instance, so it fits into the socket's buffer.
    """
    with suppress(OSError), connection:
        connection.setblocking(True)
        connection.settimeout(1)
        connection.sendall(msgspec.json.encode(answer) + b"\n")


def _peer_uid(connection: socket.socket) -> int:
    """Return the user id of the connected client.

    On systems without SO_PEERCRED, that id is unknown, and the supervisor's own id is returned. Only the file
    permissions of the socket and its folder then keep other users out.
    """
    if not hasattr(socket, "SO_PEERCRED"):
        return os.getuid()
    _, uid, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i")))
    return uid


def call_supervisor(state_dir: StateDirectory, request: Request) -> Answer:
    """Send a request to the supervisor of a state directory, and wait for the answer.

    Raises Refused if no supervisor is running there.
    """
    connection = state_dir.connect()
    if connection is None:
        raise Refused(f"No supervisor runs in {state_dir.folder}. Nothing was changed. Start one: relet up")
    response = b""
    # A connection error means that the supervisor exited before it answered.
    with connection, suppress(ConnectionError):
        connection.sendall(msgspec.json.encode(request) + b"\n")
        while data := connection.recv(MAX_REQUEST_BYTES):
            response += data
    if not response and isinstance(request, End):
        return Answer()
    if not response:
        raise Refused(
            f"The supervisor in {state_dir.folder} exited before it answered. Nothing runs there now. See: relet up logs"
        )
    return msgspec.json.decode(response, type=Answer)
