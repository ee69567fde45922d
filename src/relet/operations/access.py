"""Operations on API tokens and the audit log."""

from __future__ import annotations

from typing import Annotated

import msgspec

from relet.errors import UsageError
from relet.formats.duration import to_us
from relet.formats.field_errors import checking_field
from relet.formats.ids import id_or_none
from relet.operations import tokens
from relet.operations.decrypt_role import check_worker_access
from relet.operations.not_found import Missing
from relet.operations.operation import Id, Input, Invocation, Name, PageSize, act, query
from relet.operations.perform import Forbidden
from relet.operations.visitor import Role, names_worker_scope
from relet.records.access import AuditEntry, TokenInfo
from relet.records.jobs import Change
from relet.records.record import Record

FOREVER = "forever"


class TokenList(Record, frozen=True):
    """API tokens, newest first."""

    tokens: list[TokenInfo]


@query("tokens.list", "/tokens", role=Role.ADMIN)
def ls(call: Invocation, _params: Input) -> TokenList:
    """List API tokens."""
    return TokenList([TokenInfo.of(row) for row in call.store.tokens()])


class NewToken(Input):
    """The API token to create."""

    name: Name
    role: str = "viewer"
    scopes: Annotated[list[str], msgspec.Meta(min_length=1, max_length=50)] = msgspec.field(
        default_factory=lambda: ["*"]
    )
    """Name patterns for the queries and actions that the token allows, such as "jobs.*"."""
    lasts: str | float | None = "90d"
    """The token's lifetime, as a duration. With null or "forever", the token never expires."""


class MadeToken(Record, frozen=True):
    """A new token. Its secret text is shown only once."""

    id: str
    token: str


@act("tokens.add", "/tokens", role=Role.ADMIN, status=201)
def add(call: Invocation, params: NewToken) -> MadeToken:
    """Create an API token. Its secret text appears only in this response."""
    if uncovered := [scope for scope in params.scopes if not call.visitor.has(scope)]:
        raise Forbidden(
            f"Your token does not have the scopes {', '.join(uncovered)}, so it cannot create a token with those "
            "scopes. Nothing was done."
        )
    if names_worker_scope(params.scopes):
        check_worker_access(call)
    lasts_us = None if params.lasts in (None, FOREVER) else to_us(params.lasts, name="lasts")
    if lasts_us == 0:
        with checking_field("lasts"):
            raise UsageError(f'A token that lasts no time could never be used. Give a duration, or "{FOREVER}".')
    token = tokens.make_token(
        call.store, params.name, Role.read(params.role), call.by, scopes=params.scopes, lasts_us=lasts_us
    )
    call.audit.done, call.audit.became = 1, {"id": token.id}
    return MadeToken(token.id, token.text)


class OneToken(Input):
    """The input that selects an API token by its id."""

    id: Name


@act("tokens.revoke", "/tokens/{id}", method="DELETE", role=Role.ADMIN)
def revoke(call: Invocation, params: OneToken) -> Change:
    """Revoke a token, and sign out the browsers that signed in with it."""
    call.audit.was = next((TokenInfo.of(row) for row in call.store.tokens() if row.id == params.id), None)
    if not call.store.revoke_token(params.id, call.by):
        raise Missing("token", params.id, why="to revoke: the id is unknown, or the token is already revoked")
    call.audit.done = 1
    return Change(id=params.id, done=True, did="revoked", state=None, why="")


class ListAudit(Input):
    """Filters and paging for the audit log."""

    who: Name | None = None
    act: Name | None = None
    subject: Name | None = None
    before: Id | None = None
    limit: PageSize = 50


class AuditPage(Record, frozen=True):
    """A page of audit entries, newest first. Pass `next` as `before` to get the next page."""

    audit: list[AuditEntry]
    next: str | None


@query("audit.list", "/audit", role=Role.ADMIN)
def audit(call: Invocation, params: ListAudit) -> AuditPage:
    """List the audit log, newest first."""
    rows = call.store.audits(
        who=params.who or "",
        act=params.act or "",
        subject=params.subject or "",
        before=id_or_none(params.before),
        limit=params.limit,
    )
    entries = [AuditEntry.of(row) for row in rows]
    return AuditPage(entries, str(entries[-1].id) if len(entries) == params.limit else None)
