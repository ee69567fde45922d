"""Local stand-ins for a chat service, PagerDuty and a mail server."""

import asyncio
import json
import ssl
from collections.abc import Generator
from contextlib import contextmanager
from datetime import UTC, datetime
from email import message_from_bytes, policy
from ipaddress import ip_address
from pathlib import Path
from threading import Thread
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.receiver import Receiver

ROUTING_KEY = "0123456789abcdef" * 2


def bodies(service: Receiver) -> list[Any]:
    return [json.loads(request.body) for request in service.received]


def chat_entries(chat: Receiver) -> list[str]:
    """Return the alerts and recoveries in all chat messages."""
    return [entry for body in bodies(chat) for entry in body["text"].split("\n\n")]


class Mailbox:
    """Accepts mail for everyone except gone@, and the sign-in of ann."""

    def __init__(self) -> None:
        self.address = ""
        self.messages: list[Any] = []

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:  # noqa: N802  aiosmtpd names it
        if address.startswith("gone@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:  # noqa: N802  aiosmtpd names it
        self.messages.append(message_from_bytes(envelope.content.replace(b"\r\n", b"\n"), policy=policy.default))
        return "250 OK"

    def authenticate(self, *details: Any) -> AuthResult:
        return AuthResult(success=tuple(details[-1]) == (b"ann", b"p@ss/word"), handled=False)


@contextmanager
def mail_server(*, starttls: ssl.SSLContext | None = None, tls: ssl.SSLContext | None = None) -> Generator[Mailbox]:
    mailbox = Mailbox()
    loop = asyncio.new_event_loop()

    def session() -> SMTP:
        return SMTP(
            mailbox,
            hostname="mail",
            tls_context=starttls,
            authenticator=mailbox.authenticate,
            auth_require_tls=not tls,
            loop=loop,
        )

    server = loop.run_until_complete(loop.create_server(session, "127.0.0.1", 0, ssl=tls))
    mailbox.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    stopped = asyncio.Event()

    async def serve() -> None:
        async with server:
            await stopped.wait()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    thread = Thread(target=loop.run_until_complete, args=(serve(),), daemon=True)
    thread.start()
    try:
        yield mailbox
    finally:
        loop.call_soon_threadsafe(stopped.set)
        thread.join()
        loop.close()


def self_signed(file: Path, host: str = "") -> ssl.SSLContext:
    """Write a certificate for `host` or 127.0.0.1 and its key to the file, and return a server context for them."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=mail")
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    )
    subject = x509.DNSName(host) if host else x509.IPAddress(ip_address("127.0.0.1"))
    builder = builder.add_extension(x509.SubjectAlternativeName([subject]), critical=False)
    certificate = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    file.write_bytes(certificate + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context
