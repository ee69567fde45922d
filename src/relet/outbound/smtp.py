"""Send one e-mail through a mail server.

The server's IP address must be public or explicitly allowed. The same rule applies to webhook receivers.
"""

from __future__ import annotations

import smtplib
import socket
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from email.message import EmailMessage
from urllib.parse import unquote, urlsplit

from relet.rules.monitoring.alert_destination import PLAIN_SMTP, SMTP_PORTS
from relet.rules.webhooks.webhook_address import allowed_addresses


def send_email(url: str, message: EmailMessage, allowed: Sequence[str], timeout_s: float) -> list[str]:
    """Send an e-mail, and return the recipients that the server refused, if it accepted only some of them.

    Raises Unreachable if the server's address is not allowed. Raises OSError, which includes SMTP and TLS errors, if
    sending fails.
    """
    parts = urlsplit(url)
    address = (parts.hostname or "", parts.port or SMTP_PORTS[parts.scheme])
    with closing(_Connection(address, allowed, timeout_s, starts_encrypted=parts.scheme == "smtps")) as server:
        if parts.scheme == "smtp":
            server.ehlo_or_helo_if_needed()
            if not server.has_extn("starttls"):
                raise smtplib.SMTPException(
                    "the mail server offers no STARTTLS encryption; to send unencrypted, begin its URL with "
                    f"{PLAIN_SMTP}://"
                )
            server.starttls(context=ssl.create_default_context())
        if parts.username:
            server.login(unquote(parts.username), unquote(parts.password or ""))
        refused = server.send_message(message)
        # Ignore an error in disconnecting, or the caller would resend a message that the server has accepted.
        with suppress(OSError):
            server.quit()
    return sorted(refused)


class _Connection(smtplib.SMTP):
    """An SMTP connection that resolves the server's name and connects only if its IP address is allowed."""

    def __init__(
        self, address: tuple[str, int], allowed: Sequence[str], timeout_s: float, *, starts_encrypted: bool
    ) -> None:
        self._allowed = allowed
        self._starts_encrypted = starts_encrypted
        super().__init__(*address, timeout=timeout_s)

    def _get_socket(self, host: str, port: int, timeout: float) -> socket.socket:
        """Connect to an allowed address of the server, using TLS from the start if configured.

        This overrides a private method of `smtplib.SMTP`, as `smtplib.SMTP_SSL` does too.
        """
        plain = self._connect_to_allowed_address(host, port, timeout)
        return (
            ssl.create_default_context().wrap_socket(plain, server_hostname=host) if self._starts_encrypted else plain
        )

    def _connect_to_allowed_address(self, host: str, port: int, timeout: float) -> socket.socket:
        resolved = [str(row[4][0]) for row in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        *others, last = allowed_addresses(host, resolved, self._allowed)
        for address in others:
            with suppress(OSError):
                return socket.create_connection((address, port), timeout)
        return socket.create_connection((last, port), timeout)
