"""Which notifications the supervisor sends to systemd, and when."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from relet.supervise.systemd import SupervisorState, SystemdNotifier
from tests.support.units import SECOND

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has systemd")

UNHEALTHY = SupervisorState(0, 1, reloading=False, ending=False, is_healthy=False)


def test_systemd_watchdog_ping_is_scheduled_only_while_the_supervisor_is_healthy(tmp_path: Path) -> None:
    """While the first worker waits for its store, the supervisor must sleep instead of waking for the watchdog."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        notify = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": str(2 * SECOND)})
        notify.update(UNHEALTHY, 60 * SECOND)
        assert notify.next_at is None
        notify.update(UNHEALTHY._replace(online=1, is_healthy=True), 61 * SECOND)
        assert notify.next_at == 62 * SECOND
        messages = [systemd.recv(100) for _ in range(4)]
        assert messages[-1] == b"WATCHDOG=1"
        notify.close()


@pytest.mark.parametrize("watchdog", [{}, {"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": "0"}])
def test_systemd_watchdog_is_pinged_only_if_enabled_for_this_process(tmp_path: Path, watchdog: dict[str, str]) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        notify = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "notify"), **watchdog})
        notify.update(UNHEALTHY._replace(online=1, is_healthy=True), 60 * SECOND)
        notify.close()
        systemd.setblocking(False)
        assert [systemd.recv(100) for _ in range(2)] == [b"READY=1", b"STATUS=1 of 1 slots are online"]
        with pytest.raises(BlockingIOError):
            systemd.recv(100)


def test_end_of_a_reload_is_sent_later_if_systemd_is_too_busy_to_receive_it(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.setblocking(False)
        notify = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": str(2 * SECOND)})
        online = UNHEALTHY._replace(online=1, is_healthy=True)
        for second in range(5000):  # The pings fill the socket's queue.
            notify.update(online._replace(reloading=True), second * SECOND)
        notify.update(online, 5000 * SECOND)
        with suppress(BlockingIOError):
            while systemd.recv(100):
                pass
        notify.update(online, 5000 * SECOND)
        notify.close()
        assert systemd.recv(100) == b"READY=1"
