"""Test `relet mcp` with the client of the MCP SDK."""

import asyncio
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from relet import App
from relet.errors import Refused, UsageError
from relet.operations.registry import OPERATIONS
from relet.operations.tokens import make_token
from relet.web.visitor import Role
from tests.app.work import work_off
from tests.web.conftest import make_app


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    pytest.importorskip("mcp")
    with make_app(shared_url) as app:
        yield app


def server(app: App, role: Role = Role.VIEWER, *scopes: str, token: str = "") -> Any:
    from relet.cli.processes.mcp_tools import Tools, create_server

    return create_server(Tools(app, "ann", role, scopes, token))


def use(target: Any, *calls: tuple[str, dict[str, Any]], **options: Any) -> list[Any]:
    """Return the server's tools by name, followed by the reply to each call (parsed JSON, or the error text)."""
    from mcp import Client

    async def talk() -> list[Any]:
        async with Client(target, **options) as client:
            tools = {one.name: one for one in (await client.list_tools()).tools}
            results = [await client.call_tool(*call) for call in calls]
        return [tools, *(one.content[0].text if one.is_error else json.loads(one.content[0].text) for one in results)]

    return asyncio.run(talk())


@pytest.mark.slow
def test_mcp_viewer_gets_only_read_only_tools_and_sees_no_secrets(app: App):
    job = app.enqueue_by_name("other", {"password": "hunter2"})
    named = {"id": str(job.id)}
    tools, shown, unfit = use(server(app), ("jobs_show", named), ("jobs_list", {"x": 1}))
    assert len(tools) == 10
    assert all(one.annotations.read_only_hint for one in tools.values())
    assert "password" in json.dumps(shown)
    assert "hunter2" not in json.dumps(shown)
    assert "Accepted fields" in unfit


@pytest.mark.slow
def test_calling_an_mcp_tool_that_the_role_does_not_allow_is_an_error_and_changes_nothing(app: App):
    from mcp import Client
    from mcp.shared.exceptions import MCPError

    job = app.enqueue_by_name("other", {})

    async def cancel() -> int:
        async with Client(server(app)) as client:
            with pytest.raises(MCPError, match="--role") as refused:
                await client.call_tool("jobs_cancel", {"id": str(job.id)})
        return refused.value.code

    assert asyncio.run(cancel()) == -32602
    assert job.state == "ready"


def test_token_limits_the_available_tools_to_its_scopes_and_stops_working_once_revoked(app: App):
    with app._shared_store.use() as store:
        made = make_token(store, "bot", Role.OPERATOR, "ann", scopes=["jobs.list", "jobs.enqueue", "tokens.*"])
    assert [*use(server(app, token=made.text))[0]] == ["jobs_list"]
    running = server(app, Role.ADMIN, "*", token=made.text)
    tools, _ = use(running, ("jobs_enqueue", {"task": "mail.send", "args": {"to": "a"}, "audit_reason": "asked to"}))
    assert [*tools] == ["jobs_list", "jobs_enqueue"]
    assert [(one.who, one.via, one.reason, one.outcome) for one in app.audit()] == [("bot", "mcp", "asked to", "done")]
    app.tokens.revoke(made.id)
    assert "revoked" in use(running, ("jobs_list", {}))[1]
    with pytest.raises(Refused):
        server(app, token=made.text)


def test_token_with_scopes_adds_queries_but_no_actions(app: App):
    def offered(*scopes: str, token: str = "") -> tuple[set[str], set[str]]:
        (tools,) = use(server(app, Role.OPERATOR, *scopes, token=token))
        queries = {name for name, one in tools.items() if one.annotations.read_only_hint}
        return queries, tools.keys() - queries

    token = app.tokens.add("bot", role="operator", scopes=["jobs.*"]).token
    queries, actions = offered(token=token)
    assert actions == {"jobs_cancel"}
    assert queries == offered("jobs.*")[0]
    assert "jobs_delete_matching" in offered("jobs.*", token=token)[1]


@pytest.mark.slow
def test_every_admin_operation_is_offered_as_an_mcp_tool_with_a_valid_name_and_schema(app: App):
    from jsonschema_rs import validator_for

    everything = server(app, Role.ADMIN, "*")
    (tools,) = use(everything)
    assert len(tools) == len(OPERATIONS)
    assert all(re.fullmatch(r"\w{1,64}", name) and one.description for name, one in tools.items())
    bare = [name for name, one in tools.items() if validator_for(one.input_schema).is_valid({})]
    bare.remove("jobs_search")  # This tool requires one of two optional fields.
    answers = use(everything, *((name, {}) for name in bare if tools[name].annotations.read_only_hint))[1:]
    assert len(answers) > 20
    assert [one for one in answers if isinstance(one, str)] == []
    for scope, message in (("dead.retyr", "'dead.retry'"), ("dead.retry", "--role operator")):
        with pytest.raises(UsageError, match=message):
            server(app, Role.VIEWER, scope)


@pytest.mark.slow
def test_mcp_client_can_find_explain_and_retry_a_dead_job_over_stdio(app: App, tmp_path: Path):
    from mcp import StdioServerParameters, stdio_client

    job = app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    (tmp_path / "noisy.py").write_text(
        f"from relet import App\nprint('hello', end='', flush=True)\napp = App({app.url!r})"
    )
    args = ["-m", "relet", "mcp", "-A", "noisy", "--role", "operator"]
    # The default of `errlog` is the stream from when the SDK was imported, which an earlier test may have captured.
    program = stdio_client(StdioServerParameters(command=sys.executable, args=args, cwd=tmp_path), errlog=sys.stderr)
    named = {"id": str(job.id)}
    _, dead, why, _ = use(program, ("dead_list", {}), ("jobs_why", named), ("dead_retry", named), mode="legacy")
    assert str(job.id) in json.dumps(dead)
    assert "no mailbox" in json.dumps(why)
    assert job.state == "ready"


def test_only_mcp_operators_see_decrypted_values_and_their_reads_are_audited(app: App):
    with App(settings=app.settings.override({"keys": "k" * 43})) as keyed:
        _, job = (keyed.enqueue_by_name("other", {"name": "Rumpelstiltskin"}, order="account:7") for _ in range(2))
        calls = ("jobs_show", {"id": str(job.id)}), ("jobs_list", {}), ("jobs_why", {"id": str(job.id)})
        _, *answers = use(server(keyed), *calls)
        assert "Rumpelstiltskin" not in str(answers)
        assert "encrypted with key" in str(answers[0])
        assert "account:7" in str(answers[2])
        assert "Rumpelstiltskin" in str(use(server(keyed, Role.OPERATOR), calls[0])[1])
        assert [(one.act, one.via) for one in keyed.audit()] == [("values.decrypt", "mcp")]
