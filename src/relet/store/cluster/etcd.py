"""A client for part of etcd's JSON gateway, which encodes bytes as base64 and integers as strings."""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from ssl import SSLContext

import msgspec

from relet.runtime.clock import SECOND
from relet.store.cluster.channel import Channel, ErrorResponse
from relet.store.cluster.config import NodeAddress
from relet.store.cluster.log import NoAnswer, Trimmed

TIMEOUTS_US = (SECOND, SECOND, SECOND, 3 * SECOND)
"""The timeout of an etcd request after 0, 1, 2 or more consecutive calls without a reply.

The first timeouts are short so that a retry comes soon. A request that was forwarded to a dead leader is never
answered.
"""
HISTORY_TIMEOUT_US = 30 * SECOND
QUOTA_BYTES = 4 * 2**30

Request = dict[str, object]


class KeyValue(msgspec.Struct, frozen=True):
    """An etcd key and its value. `version` counts how often the key has been written."""

    key: bytes
    value: bytes = b""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0


class KeyEvent(msgspec.Struct, frozen=True):
    """An event from an etcd watch, which reports that a key was written or deleted."""

    kv: KeyValue
    type: str = "PUT"


class Member(msgspec.Struct, frozen=True, rename={"id": "ID", "urls": "peerURLs"}):
    """A member of the etcd cluster. Its name is empty until it has started for the first time."""

    id: str
    name: str = ""
    urls: tuple[str, ...] = ()


class Alarm(msgspec.Struct, frozen=True, rename={"member_id": "memberID", "kind": "alarm"}):
    """An etcd alarm, such as "out of space". One member raises it, and all refuse writes until it is cleared."""

    member_id: str = "0"
    kind: str = ""


class Header(msgspec.Struct, frozen=True):
    """The header of an etcd reply, with the id of the replying member and its current revision."""

    member_id: str = ""
    revision: int = 0


class Reply(msgspec.Struct, frozen=True, rename={"bytes_in_use": "dbSizeInUse", "file_bytes": "dbSize"}):
    """Any etcd reply, with all the fields that Relet reads. etcd's JSON API omits fields that are empty or zero."""

    header: Header = Header()
    kvs: tuple[KeyValue, ...] = ()
    succeeded: bool = False
    responses: tuple[dict[str, Reply], ...] = ()
    members: tuple[Member, ...] = ()
    leader: str = ""
    bytes_in_use: int = 0
    file_bytes: int = 0
    errors: tuple[str, ...] = ()
    alarms: tuple[Alarm, ...] = ()
    result: Reply | None = None
    events: tuple[KeyEvent, ...] = ()
    compact_revision: int = 0

    def pairs(self) -> list[KeyValue]:
        """Return the key-value pairs that the reads of an etcd transaction found, in the order of the reads."""
        return [pair for response in self.responses for reply in response.values() for pair in reply.kvs]


_REPLIES = msgspec.json.Decoder(Reply, strict=False)


def prefix_range(prefix: bytes) -> Request:
    """Build the key range that covers all keys with this prefix."""
    return {"key": prefix, "range_end": prefix + b"\xff"}


def has_version(key: bytes, version: int, end: bytes = b"") -> Request:
    """Build a condition for an etcd transaction: `key` must have been written exactly `version` times.

    Version 0 means that the key does not exist. If `end` is given, the condition covers all keys from `key` up to
    `end`.
    """
    return {"key": key, "target": "VERSION", "version": version, **({"range_end": end} if end else {})}


def put(key: bytes, value: bytes) -> Request:
    return {"request_put": {"key": key, "value": value}}


def delete(key: bytes) -> Request:
    return {"request_delete_range": {"key": key}}


def get_metadata(key: bytes) -> Request:
    """Build a request that reads a key's version and revisions without its value."""
    return {"request_range": {"key": key, "keys_only": True}}


class Etcd:
    """A connection to the etcd of one node. Every call may raise NoAnswer."""

    def __init__(self, node: NodeAddress, context: SSLContext) -> None:
        self._channel = Channel(node.client, context)
        self._failures = 0

    def call(self, method: str, request: Request | None = None, timeout_us: int = 0) -> Reply:
        """Send one request, such as `kv/range`. The default timeout grows by a second for each megabyte sent."""
        body = msgspec.json.encode(request or {})
        timeout_us = timeout_us or TIMEOUTS_US[min(self._failures, len(TIMEOUTS_US) - 1)] + len(body)
        self._failures += 1
        with self._channel.post(f"/v3/{method}", body, timeout_us) as response:
            reply = _decode_reply(response.read())
        self._failures = 0
        return reply

    def transact(self, *then: Request, when: Sequence[Request] = (), otherwise: Sequence[Request] = ()) -> Reply:
        """Run an etcd transaction: the `then` requests if all `when` conditions hold, else the `otherwise` requests."""
        return self.call("kv/txn", {"compare": when, "success": then, "failure": otherwise})

    def read_history(self, *ranges: Request) -> list[KeyValue]:
        """Read past values of keys from etcd's history. This node's etcd must already have the requested revisions.

        Raises Trimmed if etcd has deleted (compacted) one of those revisions.
        """
        reads = [{"request_range": keys | {"serializable": True}} for keys in ranges]
        try:
            return self.call("kv/txn", {"success": reads}, HISTORY_TIMEOUT_US).pairs()
        except ErrorResponse as error:
            if "has been compacted" in str(error):
                raise Trimmed from None
            raise

    def quota_bytes(self) -> int:
        """Return the file size at which etcd raises its space alarm. Before etcd 3.6, only its metrics report this."""
        metrics = self._channel.get("/metrics", TIMEOUTS_US[-1])
        match = re.search(rb"^etcd_server_quota_backend_bytes (\S+)", metrics, re.M)
        return int(float(match[1])) if match else QUOTA_BYTES

    def watch(self, keys: Request, after: int, quiet_us: int) -> Generator[Sequence[KeyEvent]]:
        """Yield the changes to `keys` after the etcd revision `after`, in order.

        The changes of one revision are yielded together. Raises Trimmed if etcd has already deleted that part of its
        history. Raises NoAnswer when the stream ends or has been silent for `quiet_us`.
        """
        body = msgspec.json.encode({"create_request": keys | {"start_revision": after + 1}})
        with self._channel.post("/v3/watch", body, quiet_us) as response:
            while (result := _decode_reply(response.readline()).result) is not None:
                if result.compact_revision:
                    raise Trimmed
                if result.events:
                    yield result.events
            raise NoAnswer("etcd closed the watch stream")

    def close(self) -> None:
        self._channel.close()


def _decode_reply(text: bytes) -> Reply:
    try:
        return _REPLIES.decode(text)
    except msgspec.DecodeError as error:
        raise NoAnswer(f"etcd's reply is incomplete: {error}") from None
