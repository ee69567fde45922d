"""Cut the connection to PostgreSQL at every message of every store operation, in both directions.

The caller must get a correct report: done, nothing written, or outcome unknown. Repeating the call must always produce
the same rows as one undisturbed call.
"""

from typing import Any

import pytest

from relet.errors import OutcomeUnknown, StoreUnavailable
from tests.crash.operations import ACTS, Act
from tests.crash.proxied_store import Make, ProxiedStore, Shape


@pytest.mark.slow
@pytest.mark.parametrize("name", ACTS)
def test_database_operation_is_atomic_and_safe_to_retry_wherever_the_connection_is_cut(
    proxied: ProxiedStore, name: str
) -> None:
    _cut_everywhere(proxied, ACTS[name], warm=False)


@pytest.mark.parametrize("name", ["enqueue_one", "claim", "settle_success", "settle_and_claim"])
def test_store_call_is_safe_to_retry_after_a_disconnect_when_using_prepared_statements(
    proxied: ProxiedStore, name: str
) -> None:
    _cut_everywhere(proxied, ACTS[name], warm=True)


def _cut_everywhere(proxied: ProxiedStore, make: Make, *, warm: bool) -> None:
    cuts, reference = proxied.undisturbed(make, warm=warm)
    reported = {_cut(proxied, make, warm, reference, cut) for cut in cuts}
    assert reported & {"unknown", "nothing"}, "no cut was noticed"


def _cut(proxied: ProxiedStore, make: Make, warm: bool, reference: Shape, cut: tuple[Any, bytes, int, Any]) -> str:
    store, act = proxied.opened(make, warm), make(proxied.stage)
    before = proxied.shape(act)
    side, kind, nth, when = cut
    trap = proxied.proxy.trap(side, nth, kind=kind, when=when)
    reported = _reported_outcome(act, store)
    assert trap.sprung.is_set()
    store.close()
    proxied.all_gone()
    after, point = proxied.shape(act), f"reported {reported!r}, cut {when} {kind!r} number {nth} of {side}"
    allowed = {"done": [reference], "nothing": [before], "unknown": [before, reference]}[reported]
    assert after in allowed, f"{point}: {before} became {after}, and not {reference}"
    (act.again or act.call)(proxied.store)
    assert proxied.shape(act) == reference, f"{point}, then repeated"
    return reported


def _reported_outcome(act: Act, store) -> str:
    try:
        act.call(store)
    except OutcomeUnknown:
        return "unknown"
    except StoreUnavailable:
        return "nothing"
    return "done"
