"""The supervisor holds a program's listening socket while the program may come back, and closes it otherwise."""

from pathlib import Path
from socket import create_connection

from tests.support.up import Up, free_port, python
from tests.support.waiting import until


def is_listening(port: int) -> bool:
    try:
        create_connection(("127.0.0.1", port), timeout=10).close()
    except (ConnectionRefusedError, ConnectionResetError):
        return False
    return True


def test_port_of_a_crashed_program_stays_open_only_if_it_will_be_restarted(
    tmp_path: Path,
) -> None:
    errored_port = free_port()
    restarting_port = until(lambda: port if (port := free_port()) != errored_port else None)
    programs = {
        "errored": {"command": python("raise SystemExit(78)"), "listen": f"127.0.0.1:{errored_port}"},
        "restarting": {
            "command": python("raise SystemExit(1)"),
            "listen": f"127.0.0.1:{restarting_port}",
            "restart_delay": "10m",
        },
    }
    with Up(tmp_path, programs) as up:
        up.until("errored", "errored")
        up.until("restarting", "waiting")
        until(lambda: not is_listening(errored_port), 10, 0.2)
        assert is_listening(restarting_port)
