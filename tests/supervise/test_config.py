"""The `up` table of the settings files defines the programs that the supervisor runs."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from relet.errors import SettingsError
from relet.runtime.clock import jitter
from relet.settings import Settings
from relet.settings.table import BY_NAME
from relet.supervise.config import KEYS, longest_stop_us, programs
from relet.supervise.pm2_import import Imported, toml
from relet.supervise.program import Program, ProgramKind
from relet.supervise.slot import ProcessState
from relet.work.supervised.protocol import Phase, Report
from tests.support.units import MINUTE, SECOND

RELET = (sys.executable, "-m", "relet")


def read(folder: Path, text: str, file: str = "relet.toml") -> dict[str, Program]:
    (folder / file).write_text(text)
    return {program.name: program for program in programs(folder)}


def refusal(folder: Path, text: str) -> str:
    with pytest.raises(SettingsError) as refused:
        read(folder, text)
    return str(refused.value)


def test_default_config_runs_two_workers_and_web_server(tmp_path: Path) -> None:
    found = {program.name: program for program in programs(tmp_path)}
    assert {name: program.kind for name, program in found.items()} == {
        "primary": ProgramKind.WORKER,
        "backup": ProgramKind.WORKER,
        "web": ProgramKind.WEB,
    }
    assert found["primary"].command == (*RELET, "worker")
    assert found["web"].listens == ("127.0.0.1", 8700)


def test_program_inherits_the_settings_shared_by_all_programs_and_can_override_them(tmp_path: Path) -> None:
    found = read(
        tmp_path, '[up]\nmax_restarts = 3\n[up.mailer]\n[up.shop]\ncommand = "node shop.js"\nmax_restarts = 5\n'
    )
    assert found["mailer"].restarts.max_restarts == 3
    assert found["shop"].restarts.max_restarts == 5
    assert found["shop"].command == ("node", "shop.js")
    assert found["shop"].kind is ProgramKind.OTHER
    assert found["shop"].cwd == str(tmp_path)


@pytest.mark.parametrize("name", ["shop-2", "a/b", "..", ""])
def test_conflicting_or_unusable_program_name_is_rejected(tmp_path: Path, name: str) -> None:
    assert "name" in refusal(tmp_path, f'[up.shop]\n[up."{name}"]\n')


def test_settings_named_after_pm2_options_have_the_same_meaning_as_in_pm2(tmp_path: Path) -> None:
    program = read(
        tmp_path,
        """
        [up.shop]
        command = "python shop.py"
        args = ["--port", "80"]
        instances = "max"
        autorestart = false
        min_uptime = "5s"
        restart_delay = "4s"
        exp_backoff_restart_delay = "200ms"
        kill_timeout = "3s"
        listen_timeout = "1m"
        max_memory_restart = "1G"
        cron_restart = "0 3 * * *"
        stop_exit_codes = [0, 3]
        env = { A = "1", B = true, C = 3 }
        """,
    )["shop"]
    assert program.command == ("python", "shop.py", "--port", "80")
    assert program.instances == os.cpu_count()
    assert program.env == {"A": "1", "B": "true", "C": "3"}
    assert (program.kill_timeout_us, program.listen_timeout_us) == (3 * SECOND, MINUTE)
    assert program.bounds.max_memory_bytes == 2**30
    assert program.restarts.stop_exit_codes == (0, 3)
    assert not program.restarts.autorestart


def test_kill_timeout_of_a_worker_is_extended_by_its_shutdown_grace_period(tmp_path: Path) -> None:
    found = read(tmp_path, '[up]\nkill_timeout = "10s"\n[up.mailer]\nqueues = { mail = 5 }\nslots = 3\ngrace = "2m"\n')
    env = found["mailer"].env
    assert env == {"RELET_QUEUES": "mail=5", "RELET_SLOTS": "3", "RELET_GRACE": "2m"}
    assert Settings.load(env=env, cwd=tmp_path).queues == {"mail": 5}
    assert found["mailer"].kill_timeout_us == 2 * MINUTE + 10 * SECOND


def test_worker_outlives_a_killed_supervisor_by_its_grace_unless_orphan_grace_is_set(tmp_path: Path) -> None:
    found = read(tmp_path, '[up.mailer]\ngrace = "2m"\n[up.brief]\ngrace = "2m"\norphan_grace = "1s"\n')
    assert found["mailer"].orphan_timeout_us == 2 * MINUTE + 3 * SECOND
    assert found["brief"].orphan_timeout_us == 4 * SECOND


def test_worker_allowed_to_hold_its_lease_longer_also_gets_a_longer_hang_timeout(tmp_path: Path) -> None:
    found = read(tmp_path, '[up.a]\nhold_lease = "20m"\n[up.b]\nhold_lease = "1m"\n')
    assert [found[name].bounds.hang_us for name in "ab"] == [20 * MINUTE, 5 * MINUTE]


def test_variables_in_a_programs_env_setting_override_those_from_its_env_file(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("# ours\nexport A=1\nB='two # three'\nC=4 # four\n\nD=\n")
    found = read(tmp_path, '[up.shop]\ncommand = "shop"\nenv_file = ".env"\nenv = { A = "9" }\n')
    assert found["shop"].env == {"A": "9", "B": "two # three", "C": "4", "D": ""}


def test_programs_defined_in_pyproject_toml_replace_those_in_relet_toml(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("[up.weak]\n")
    assert [*read(tmp_path, "[tool.relet.up.strong]\n", "pyproject.toml")] == ["strong"]


def test_supervisor_section_does_not_affect_the_other_settings_in_the_same_file(tmp_path: Path) -> None:
    read(tmp_path, "slots = 7\n[up.mailer]\nmax_restarts = 1\n")
    assert Settings.load(env={}, cwd=tmp_path).slots == 7


def test_error_for_a_misspelled_top_level_setting_ends_with_a_suggestion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert refusal(tmp_path, "slotz = 1\n[up.a]\n").endswith("Did you mean slots?")


ODD: tuple[object, ...] = (True, 1.5, "it's", "\0", [True], [[1]], {"a": 1.5}, {"": "="})


@pytest.mark.parametrize("key", sorted({*KEYS, *BY_NAME}))
def test_odd_config_value_is_either_accepted_or_raises_a_settings_error_but_never_crashes(
    tmp_path: Path, key: str
) -> None:
    """Any other exception would crash a supervisor that is reloading its configuration."""
    for value in ODD:
        text = "\n".join(toml([Imported("a", {key: value})], "up"))
        with suppress(SettingsError):
            read(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[up.a]\nmax_memroy_restart = '1G'", "Did you mean max_memory_restart?"),
        ("[up.a]\nslotz = 1", "Did you mean slots?"),
        ("[up.a]\ncommand = 'x'\nslots = 1", "a.slots is not a key"),
        ("[up]\nkill_timeout = 5000", '"5000ms" or "5000s"'),
        ("[up.a]\nautorestart = 'yes'", "neither true nor false"),
        ("[up.a]\ncron_restart = 'at noon'", "at noon"),
        ("[up.a]\ncommand = 7", "is not a command"),
        ('[up.a]\ncommand = "echo it\'s"', "No closing quotation"),
        ("[up.a]\nenv_file = 1", "is not text"),
        ("[up.a]\nenv_file = 'none.env'", "cannot be read"),
        ("[up.a]\ninstances = 0", "a.instances"),
        ("[up.a]\nmax_restarts = -1", "negative"),
        ("[up.a]\nhang_timeout = '1s'", "too short"),
        ("[up.a]\ncommand = 'x'\nlisten = 'here'", "is not an address"),
        ("[up.a]\nlisten = '127.0.0.1:80'", "listen cannot be used with"),
        ("up = 3", "is not a table"),
    ],
)
def test_invalid_config_error_names_problem_and_file(tmp_path: Path, text: str, words: str) -> None:
    message = refusal(tmp_path, text)
    assert words in message
    assert str(tmp_path / "relet.toml") in message


@pytest.mark.parametrize(
    ("address", "host"), [("8000", "127.0.0.1"), ('":8000"', "127.0.0.1"), ('"[::1]:8000"', "::1")]
)
def test_listen_address_defaults_to_loopback_and_accepts_ipv6(tmp_path: Path, address: str, host: str) -> None:
    assert read(tmp_path, f'[up.shop]\ncommand = "shop"\nlisten = {address}\n')["shop"].listens == (host, 8000)


@pytest.mark.parametrize("port", [0, 65_536])
def test_listen_port_outside_the_valid_range_is_rejected(tmp_path: Path, port: int) -> None:
    assert "is not an address" in refusal(tmp_path, f'[up.shop]\ncommand = "shop"\nlisten = {port}\n')


def test_autoscaling_is_rejected_for_a_program_that_is_not_a_worker(tmp_path: Path) -> None:
    assert "only to workers" in refusal(tmp_path, '[up.shop]\ncommand = "shop"\nmax_instances = 4\n')


def test_negative_instance_count_is_subtracted_from_the_number_of_cpus(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 8)
    found = read(tmp_path, "[up.a]\ninstances = -2\n[up.b]\ninstances = -9\n")
    assert [found[name].instances for name in "ab"] == [6, 1]


def test_program_can_turn_off_restart_rules_that_it_inherits(tmp_path: Path) -> None:
    found = read(
        tmp_path,
        '[up]\nhang_timeout = "1h"\nmax_memory_restart = "1G"\ncron_restart = "0 3 * * *"\n[up.a]\n'
        '[up.b]\nhang_timeout = 0\nmax_memory_restart = 0\ncron_restart = ""\n',
    )
    rules = [
        (program.bounds.hang_us, program.bounds.max_memory_bytes, program.cron_restart) for program in found.values()
    ]
    assert rules == [(60 * MINUTE, 2**30, "0 3 * * *"), (0, 0, "")]


def test_grace_of_another_command_is_passed_on_and_extends_its_longest_stop(tmp_path: Path) -> None:
    found = read(tmp_path, '[up.celery]\ncommand = "celery worker"\nkill_timeout = "1m"\ngrace = "9m"\n')
    assert found["celery"].env == {"RELET_GRACE": "9m"}
    assert (found["celery"].kill_timeout_us, longest_stop_us(found["celery"])) == (MINUTE, 10 * MINUTE)


def test_port_and_grace_flags_may_be_written_with_an_equals_sign(tmp_path: Path) -> None:
    found = read(tmp_path, '[up.web]\nargs = "--port=9001"\n[up.mail]\nargs = "--grace=9m"\nkill_timeout = "1m"\n')
    assert found["web"].listens == ("127.0.0.1", 9001)
    assert found["mail"].kill_timeout_us == 10 * MINUTE


def test_worker_is_not_killed_during_a_grace_that_only_its_code_sets(tmp_path: Path) -> None:
    process = ProcessState.begin(1, read(tmp_path, "[up.mailer]\nslots = 3\n")["mailer"], 0, jitter())
    process.record_report(Report(Phase.READY, grace_us=60 * MINUTE), 0)

    process.stop("deploy", 0)

    assert process.due_at > 60 * MINUTE
