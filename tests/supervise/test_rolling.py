"""The order of a rolling reload, and which process slots may reload at the same time."""

from __future__ import annotations

from collections.abc import Iterator

from relet.supervise.fleet import RollingReload


def begun(rolling: RollingReload) -> Iterator[str]:
    """Yield the slots whose reload can start now."""
    while (name := rolling.next()) is not None:
        yield name


def rolling(**slots: int) -> RollingReload:
    return RollingReload(slots, "reloaded", lambda _: None)


def test_processes_reload_one_at_a_time() -> None:
    reload = rolling(a=1, b=1)
    for name in ("a", "b"):
        assert not reload.is_over
        assert [*begun(reload)] == [name]
        assert [*begun(reload)] == []
        reload.finish_slot(name, "")
    assert reload.is_over
    assert not reload.error


def test_rolling_reload_proceeds_in_parallel_once_the_first_process_has_reloaded() -> None:
    reload = rolling(a=2, b=2, c=2, d=1)
    assert [*begun(reload)] == ["a"]
    reload.finish_slot("a", "")
    assert [*begun(reload)] == ["b", "c"]
    reload.finish_slot("c", "")
    assert [*begun(reload)] == []  # d must reload alone
    reload.finish_slot("b", "")
    assert [*begun(reload)] == ["d"]


def test_rolling_reload_starts_no_more_processes_after_one_fails() -> None:
    reload = rolling(a=2, b=2, c=2, d=2)
    reload.finish_slot("".join(begun(reload)), "")
    assert [*begun(reload)] == ["b", "c"]
    reload.finish_slot("c", "it exited with status 1")
    assert [*begun(reload)] == []
    assert not reload.is_over
    reload.finish_slot("b", "")
    assert reload.is_over
    assert reload.error == "c: it exited with status 1; d not reloaded"


def test_rolling_reload_reports_the_first_of_several_failures() -> None:
    reload = rolling(a=2, b=2, c=2)
    reload.finish_slot("".join(begun(reload)), "")
    for name in [*begun(reload)]:
        reload.finish_slot(name, "it exited")
    assert reload.error == "b: it exited"


def test_rolling_reload_continues_when_an_unrelated_process_fails() -> None:
    reload = rolling(a=2, b=2)
    reload.finish_slot("other", "it exited")
    assert ([*begun(reload)], reload.error) == (["a"], "")
