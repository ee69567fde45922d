"""The audit log records operator actions from both the command line and Python."""

from __future__ import annotations

import pytest

from relet import App
from relet.errors import NotFound
from tests.cli.conftest import Cli, SampleStore


def test_audit_log_is_filtered_and_paginated(cli: Cli, shop: SampleStore) -> None:
    cli("queues", "pause", "email", "--reason", "storm")
    cli("queues", "resume", "email")
    with App(shop.url) as app:
        app.queues["email"].drain("moving", by="ann")
        assert [one.act for one in app.audit()] == ["queues.drain", "queues.resume", "queues.pause"]
        (drained,) = app.audit(who="ann")
        assert (drained.subject, drained.via, drained.done, drained.outcome) == ("email", "python", 1, "done")
    first = cli("audit", "--limit", "1", "--json").json
    assert [one["act"] for one in first["audit"]] == ["queues.drain"]
    then = cli("audit", "--before", first["next"], "--json").json
    assert [(one["act"], one["via"]) for one in then["audit"]] == [("queues.resume", "cli"), ("queues.pause", "cli")]
    assert "queues.pause" in cli("audit", "--act", "queues.pause").out


def test_python_api_creates_and_revokes_tokens(shop: SampleStore) -> None:
    with App(shop.url) as app:
        made = app.tokens.add("ci", role="operator", scopes=["jobs.*"], lasts=None)
        (token,) = app.tokens.list()
        assert (token.id, token.name, token.role, token.scopes, token.expires_at) == (
            made.id,
            "ci",
            "operator",
            ("jobs.*",),
            None,
        )
        app.tokens.revoke(made.id, by="ann")
        assert app.tokens.list()[0].revoked_by == "ann"
        assert made.token not in str(app.audit())
        with pytest.raises(NotFound):
            app.tokens.revoke(made.id)
