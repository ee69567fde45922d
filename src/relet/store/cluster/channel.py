"""HTTPS connections with mutual TLS, which are used to call a node and its etcd."""

from __future__ import annotations

import os
import select
import ssl
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from http.client import HTTPException, HTTPResponse, HTTPSConnection

from relet.runtime.clock import SECOND
from relet.store.cluster.config import NodeAddress
from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.log import NoAnswer, NotSent


def tls_context(folder: NodeFolder, *, server: bool = False) -> ssl.SSLContext:
    """Return a TLS context that presents the node's certificate and trusts only the cluster's authority.

    Raises OSError if a certificate file cannot be loaded.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    # Skip the host name check. Anyone who has the cluster's key can create a certificate for any name anyway.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(folder.authority)
    context.load_cert_chain(folder.certificate)
    return context


class ErrorResponse(NoAnswer):
    """The server responded with an error. A write may still take effect, because etcd also reports timeouts this way."""


def is_from_other_cluster(failure: NoAnswer) -> bool:
    """Return whether a request failed because the server's certificate was not signed with this cluster's key."""
    cause = failure.__cause__
    return isinstance(cause, ssl.SSLCertVerificationError) and "expired" not in cause.verify_message


class Channel:
    """An HTTPS connection that stays open between requests.

    Only one thread may use it at a time. A forked child process opens its own connection.
    """

    def __init__(self, address: NodeAddress, context: ssl.SSLContext) -> None:
        self._address = address
        self._new_connection = partial(HTTPSConnection, address.host, address.port, context=context)
        self._http = self._new_connection()
        self._pid = os.getpid()

    def get(self, path: str, timeout_us: int) -> bytes:
        """Send a GET request and return the response's body. Raises the same errors as `post`."""
        with self._request("GET", path, None, timeout_us) as response:
            return response.read()

    def post(self, path: str, body: bytes, timeout_us: int) -> AbstractContextManager[HTTPResponse]:
        """Send a POST request and yield the response, which must be read inside the `with` block.

        The timeout applies to each socket operation. Raises NotSent if no connection could be made, and NoAnswer if the
        request fails after that.
        """
        return self._request("POST", path, body, timeout_us)

    @contextmanager
    def _request(self, method: str, path: str, body: bytes | None, timeout_us: int) -> Generator[HTTPResponse]:
        self._connect(timeout_us / SECOND)
        reusable = False
        try:
            self._http.request(method, path, body)
            with self._http.getresponse() as response:
                if response.status != 200:
                    raise ErrorResponse(
                        f"{self._address} responded with an HTTP error: {response.read(300).decode(errors='replace')}"
                    )
                yield response
                reusable = response.isclosed()
        except (OSError, HTTPException) as error:
            raise NoAnswer(f"the request to {self._address} failed: {error}") from error
        finally:
            if not reusable:
                self.close()

    def close(self) -> None:
        # In a forked child, close only the inherited socket.
        # Closing the HTTP response could deadlock if a thread of the parent held its lock during the fork.
        if self._pid != os.getpid():
            self._inherited, self._http, self._pid = self._http, self._new_connection(), os.getpid()
            if self._inherited.sock is not None:
                self._inherited.sock.close()
        self._http.close()

    def _connect(self, timeout: float) -> None:
        try:
            if not self._is_open():
                self.close()
                self._http.timeout = timeout
                self._http.connect()
            self._http.sock.settimeout(timeout)
        except OSError as error:
            self.close()
            raise NotSent(f"cannot connect to {self._address}: {error}") from error

    def _is_open(self) -> bool:
        """Return whether the connection can be reused. A readable idle socket has been closed by the server."""
        if self._http.sock is None or self._pid != os.getpid():
            return False
        poll = select.poll()
        poll.register(self._http.sock, select.POLLIN)
        return not poll.poll(0)
