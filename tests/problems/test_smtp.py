"""Test sending an e-mail to a local mail server."""

from email.message import EmailMessage
from pathlib import Path
from smtplib import SMTPAuthenticationError

import pytest

from relet.outbound.alerts import send_email
from relet.rules.monitoring.alerts import PLAIN_SMTP, SMTP_PORTS
from tests.problems.services import mail_server, self_signed


def send(url: str) -> list[str]:
    message = EmailMessage()
    message["From"] = "relet@shop.example"
    message["To"] = "ann@shop.example"
    return send_email(url, message, ["127.0.0.1/32"], 45)


def test_mail_server_url_without_a_port_uses_the_port_of_its_scheme(monkeypatch: pytest.MonkeyPatch):
    with mail_server() as mailbox:
        host, port = mailbox.address.split(":")
        monkeypatch.setitem(SMTP_PORTS, PLAIN_SMTP, int(port))
        assert send(f"{PLAIN_SMTP}://{host}") == []
    assert len(mailbox.messages) == 1


def test_smtp_login_without_a_password_raises_an_authentication_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    certificate = tmp_path / "mail.pem"
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    with mail_server(starttls=self_signed(certificate)) as mailbox, pytest.raises(SMTPAuthenticationError):
        send(f"smtp://ann@{mailbox.address}")
    assert mailbox.messages == []
