"""HTTPS with a certificate on both sides: how a node and its etcd are called."""

from __future__ import annotations

import os
import select
import ssl
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from http.client import HTTPException, HTTPResponse, HTTPSConnection

from relet.runtime.clock import SECOND
from relet.store.cluster.config import NodeAddress
from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.log import NoAnswer, NotSent


def tls(folder: NodeFolder, *, server: bool = False) -> ssl.SSLContext:
    """Presents the node's certificate, and trusts only the cluster's authority. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # whoever has the key can sign any name
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(folder.authority)
    context.load_cert_chain(folder.certificate)
    return context


class Channel:
    """One connection that is kept open between requests. For one thread at a time; a forked child opens its own."""

    def __init__(self, address: NodeAddress, context: ssl.SSLContext) -> None:
        self._address = address
        self._new = partial(HTTPSConnection, address.host, address.port, context=context)
        self._http = self._new()
        self._pid = os.getpid()

    @contextmanager
    def post(self, path: str, body: bytes, timeout_us: int) -> Generator[HTTPResponse]:
        """The response, to be read in the block. The timeout holds for each wait. Raises NotSent or NoAnswer."""
        self._connect(timeout_us / SECOND)
        reusable = False
        try:
            self._http.request("POST", path, body)
            with self._http.getresponse() as response:
                if response.status != 200:
                    raise NoAnswer(f"{self._address}: {response.read(300).decode(errors='replace')}")
                yield response
                reusable = response.isclosed()
        except (OSError, HTTPException) as error:
            raise NoAnswer(f"{self._address}: {error}") from error
        finally:
            if not reusable:
                self.close()

    def close(self) -> None:
        if self._pid != os.getpid():  # a thread of the parent may hold the lock of the response, which is left alone
            self._inherited, self._http, self._pid = self._http, self._new(), os.getpid()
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
            raise NotSent(f"{self._address}: {error}") from error

    def _is_open(self) -> bool:
        """An idle connection that is readable was closed by the server."""
        if self._http.sock is None or self._pid != os.getpid():
            return False
        poll = select.poll()
        poll.register(self._http.sock, select.POLLIN)
        return not poll.poll(0)
