"""Storage for HTTP access: tokens, single-use sign-in links, sign-ins, the audit log and idempotency keys."""

from relet.clock import DAY, HOUR, SECOND
from relet.store.port.access import OnceRow
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS

MINUTE = 60 * SECOND


def add(store: Store, token_id: str = "t1", kind: str = "token", expires_at: int | None = None) -> None:
    store.add_token(token_id, "ci", kind, f"hash of {token_id}", "operator", ["jobs.*"], "ann", expires_at)


def test_token_can_be_looked_up_by_its_hash_until_it_expires(bed: Bed, store: Store):
    add(store, expires_at=store.now() + HOUR)
    found = store.find_token("hash of t1")
    assert found is not None
    assert (found.id, found.name, found.role, found.scopes, found.created_by) == (
        "t1",
        "ci",
        "operator",
        ("jobs.*",),
        "ann",
    )
    assert store.find_token("hash of another") is None

    bed.advance(HOUR)
    assert store.find_token("hash of t1") is None


def test_revoking_a_token_also_signs_out_the_browsers_that_used_it(store: Store, other: Store):
    add(store)
    store.open_visit("v1", "t1", "csrf", DAY)
    visit = other.find_visit("v1")
    assert visit is not None
    assert (visit.csrf, visit.token.id) == ("csrf", "t1")

    assert other.revoke_token("t1", "bob")
    assert store.find_token("hash of t1") is None
    assert store.find_visit("v1") is None
    assert not store.revoke_token("t1", "bob")
    assert [(row.revoked_by, row.id) for row in store.tokens()] == [("bob", "t1")]


def test_token_last_use_is_recorded_at_most_once_per_minute(bed: Bed, store: Store):
    add(store)
    first = store.now()
    store.find_token("hash of t1")
    bed.advance(59 * SECOND)
    store.find_token("hash of t1")
    assert store.tokens()[0].used_at == first
    bed.advance(2 * SECOND)
    store.find_token("hash of t1")
    assert store.tokens()[0].used_at == first + 61 * SECOND


def test_a_sign_in_link_works_only_once_and_revoking_it_signs_the_user_out(store: Store, other: Store):
    add(store, "l1", "link", expires_at=store.now() + MINUTE)
    assert store.find_token("hash of l1") is None, "a link cannot be used as a token"
    assert store.tokens() == []
    assert store.redeem_link("hash of l1", "v1", "csrf", DAY)
    assert not other.redeem_link("hash of l1", "v2", "csrf", DAY)
    assert other.find_visit("v2") is None
    assert other.find_visit("v1") is not None
    assert [row.kind for row in store.tokens()] == ["link"]
    assert store.revoke_token("l1", "bob")
    assert other.find_visit("v1") is None, "revoking a link ends its sign-in"


def test_expired_sign_in_link_is_refused(bed: Bed, store: Store):
    add(store, "l1", "link", expires_at=store.now() + MINUTE)
    bed.advance(MINUTE)
    assert not store.redeem_link("hash of l1", "v1", "csrf", DAY)


def test_a_login_session_ends_when_it_expires_or_the_user_signs_out(bed: Bed, store: Store):
    add(store)
    store.open_visit("v1", "t1", "csrf", HOUR)
    store.open_visit("v2", "t1", "csrf", DAY)
    bed.advance(HOUR)
    assert store.find_visit("v1") is None
    assert store.end_visit("v2")
    assert not store.end_visit("v2")
    assert store.find_visit("v2") is None


def test_audit_entry_gets_its_outcome_after_the_action_has_finished(store: Store):
    first, second = IDS.jobs(2)
    store.begin_audit(first, "ann", "operator", "api", "queues.pause", "email", '{"queue":"email"}', "flood")
    store.begin_audit(second, "bob", "admin", "page", "queues.resume", "email", "{}", "")
    store.end_audit(first, "done", 1, '{"state":"open"}', '{"state":"paused"}')

    newest, oldest = store.audits()
    assert (newest.who, newest.outcome, newest.done) == ("bob", None, None)
    assert (oldest.who, oldest.act, oldest.reason, oldest.outcome) == ("ann", "queues.pause", "flood", "done")
    assert (oldest.done, oldest.was, oldest.became) == (1, '{"state":"open"}', '{"state":"paused"}')
    assert [row.id for row in store.audits(limit=1, before=second)] == [first]
    assert [row.id for row in store.audits(subject="email", who="bob")] == [second]
    assert store.audits(act="jobs.cancel") == []


def test_repeated_idempotency_key_returns_the_stored_request_and_response(store: Store, other: Store):
    mine, theirs = IDS.jobs(2)
    assert store.begin_once("ann", "k", "request", mine) == OnceRow("request", mine, None, None, should_execute=True)
    assert other.begin_once("ann", "k", "another", theirs) == OnceRow("request", mine, None, None, should_execute=False)
    store.end_once("ann", "k", 201, '{"id":1}')
    assert other.begin_once("ann", "k", "request", theirs) == OnceRow(
        "request", mine, 201, '{"id":1}', should_execute=False
    )
    assert other.begin_once("bob", "k", "request", theirs).job_id == theirs


def test_idempotency_key_blocks_duplicates_while_a_request_is_in_progress(bed: Bed, store: Store, other: Store):
    mine, theirs = IDS.jobs(2)

    def ours(asking: Store) -> bool:
        return asking.begin_once("ann", "k", "request", theirs, MINUTE).should_execute

    assert store.begin_once("ann", "k", "request", mine, MINUTE).should_execute
    assert not ours(other)
    store.leave_once("ann", "k")
    assert ours(other)
    assert not ours(store)
    bed.advance(MINUTE)
    assert ours(store)
    store.end_once("ann", "k", 200, "{}")
    bed.advance(MINUTE)
    assert not ours(other)


def test_shared_secret_keeps_the_first_value_that_was_stored(store: Store, other: Store):
    assert store.common_secret("csrf", "mine") == "mine"
    assert other.common_secret("csrf", "theirs") == "mine"
    assert other.common_secret("else", "theirs") == "theirs"


def test_cleanup_deletes_expired_links_logins_audit_entries_and_idempotency_keys(bed: Bed, store: Store):
    add(store)
    add(store, "l1", "link", expires_at=store.now() + MINUTE)
    (old,) = IDS.jobs(1)
    store.open_visit("v1", "t1", "csrf", HOUR)
    store.begin_audit(old, "ann", "admin", "api", "x", "y", "{}", "")
    store.begin_once("ann", "k", "r", old)
    assert store.prune_access(old, DAY, 100) == 0

    bed.advance(2 * DAY)
    assert store.prune_access(b"\xff" * 16, DAY, 100) == 4
    assert store.audits() == []
    assert [row.id for row in store.tokens()] == ["t1"]


def test_browser_session_expires_with_its_token_but_outlives_its_login_link(bed: Bed, store: Store):
    add(store, expires_at=store.now() + HOUR)
    add(store, "l1", "link", expires_at=store.now() + MINUTE)
    store.open_visit("by token", "t1", "csrf", DAY)
    assert store.redeem_link("hash of l1", "by link", "csrf", DAY)
    bed.advance(HOUR)
    assert [store.find_visit(visit) is not None for visit in ("by token", "by link")] == [False, True]


def test_revoking_a_token_does_not_sign_out_users_of_a_different_token(store: Store):
    for token_id in ("t1", "t2"):
        add(store, token_id)
        store.open_visit(f"by {token_id}", token_id, "csrf", DAY)
    assert store.revoke_token("t1", "bob")
    assert [store.find_visit(visit) is not None for visit in ("by t1", "by t2")] == [False, True]


def test_releasing_an_idempotency_key_does_not_release_the_same_key_of_another_user(store: Store):
    for who in ("ann", "bob"):
        assert store.begin_once(who, "k", "request", IDS.job(), MINUTE).should_execute
    store.leave_once("ann", "k")
    assert [store.begin_once(who, "k", "request", IDS.job(), MINUTE).should_execute for who in ("ann", "bob")] == [
        True,
        False,
    ]
