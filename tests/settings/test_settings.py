"""Test that settings are read from every source in order of precedence, and that invalid or unsafe values fail."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from relet.errors import SettingsError
from relet.rules.limits.limits import format_rule
from relet.settings import Settings, table
from relet.settings.table import TABLE
from tests.support.units import SECOND


def load(tmp_path: Path, **sources: Any) -> Settings:
    given: dict[str, Any] = {"env": {}, "cwd": tmp_path, **sources}
    return Settings.load(**given)


def load_error(tmp_path: Path, **sources: Any) -> str:
    with pytest.raises(SettingsError) as caught:
        load(tmp_path, **sources)
    return str(caught.value)


def test_the_list_of_setting_definitions_matches_the_fields_of_the_settings_class(tmp_path: Path) -> None:
    assert tuple(setting.field for setting in TABLE) == Settings.__struct_fields__[:-1]
    assert [row.name for row in table()] == [setting.name for setting in TABLE]


def test_every_default_passes_validation(tmp_path: Path) -> None:
    settings = load(tmp_path)
    for setting in TABLE:
        assert setting.check(getattr(settings, setting.field)) is None, setting.name
        assert setting.check(setting.suggested_value) is None, setting.name
        assert settings.source(setting.name) == "default"


def test_the_example_value_suggested_for_each_setting_can_be_parsed(tmp_path: Path) -> None:
    for setting in TABLE:
        shown = setting.kind.show(setting.suggested_value)
        assert getattr(load(tmp_path, flags={setting.name: shown}), setting.field) == setting.suggested_value, (
            setting.name
        )


def test_setting_precedence_is_flag_then_code_then_environment_then_pyproject_then_relet_toml(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('lease = "11s"')
    assert load(tmp_path).lease_us == 11 * SECOND
    (tmp_path / "pyproject.toml").write_text('[tool.relet]\nlease = "12s"')
    assert load(tmp_path).lease_us == 12 * SECOND
    env = {"RELET_LEASE": "13s"}
    assert load(tmp_path, env=env).lease_us == 13 * SECOND
    assert load(tmp_path, env=env, code={"lease": 14}).lease_us == 14 * SECOND
    settled = load(tmp_path, env=env, code={"lease": 14}, flags={"lease": "15s"})
    assert (settled.lease_us, settled.source("lease")) == (15 * SECOND, "flag --lease")


def test_a_setting_missing_from_one_source_is_taken_from_the_next_source(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('slots = 4\npoll = "1s"')
    (tmp_path / "pyproject.toml").write_text("[tool.relet]\nslots = 5")
    settings = load(tmp_path, flags={"slots": None})
    assert (settings.slots, settings.poll_us) == (5, SECOND)
    assert settings.source("poll") == str(tmp_path / "relet.toml")


def test_settings_file_is_found_in_parent_directory(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("slots = 7")
    below = tmp_path / "a" / "b"
    below.mkdir(parents=True)
    assert load(below).slots == 7


def test_relative_database_path_is_resolved_against_settings_file(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('url = "sqlite:///jobs.db"')
    below = tmp_path / "a"
    below.mkdir()
    assert load(tmp_path).url == "sqlite:///jobs.db"
    assert load(below).url == f"sqlite:///{tmp_path}/jobs.db"


def test_pyproject_without_relet_table_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "x"\ndependencies = ["relet"]\n[tool.other]\nslots = 1')
    assert load(tmp_path).slots == 10


def test_environment_variable_aliases_without_the_relet_prefix_are_accepted(tmp_path: Path) -> None:
    settings = load(tmp_path, env={"WORKER_ID": "worker-1", "MAX_CONCURRENT_JOBS": "3"})
    assert (settings.worker, settings.slots) == ("worker-1", 3)
    assert load(tmp_path, env={"WORKER_MAX_JOBS": "4", "MAX_CONCURRENT_JOBS": "3"}).slots == 4
    assert load(tmp_path, env={"RELET_SLOTS": "5", "WORKER_MAX_JOBS": "4"}).slots == 5


def test_empty_environment_variable_counts_as_unset(tmp_path: Path) -> None:
    assert load(tmp_path, env={"RELET_LEASE": "", "WORKER_ID": ""}).lease_us == 90 * SECOND


def test_a_short_lease_shortens_the_default_heartbeat_and_poll_intervals(tmp_path: Path) -> None:
    settings = load(tmp_path, env={"RELET_LEASE": "3s"})
    assert (settings.heartbeat_us, settings.poll_us) == (SECOND, 750_000)


@pytest.mark.parametrize(("lease", "most"), [("90s", "30s"), ("2m", "1m"), ("5m", "150s")])
def test_maximum_heartbeat_interval_depends_on_lease(tmp_path: Path, lease: str, most: str) -> None:
    settings = load(tmp_path, env={"RELET_LEASE": lease, "RELET_HEARTBEAT": most})
    with pytest.raises(SettingsError, match="one late renewal"):
        settings.override({"heartbeat": settings.heartbeat_us / SECOND + 1})


def test_overriding_the_lease_recomputes_the_default_heartbeat_interval(tmp_path: Path) -> None:
    settings = load(tmp_path, env={"RELET_SLOTS": "4"}).override({"lease": "3s", "poll": None})
    assert (settings.lease_us, settings.heartbeat_us, settings.slots) == (3 * SECOND, SECOND, 4)


def test_queues_parse_identically_from_file_environment_and_flags(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("[queues]\nemail = 5\ndefault = 1")
    expected = {"email": 5, "default": 1}
    assert load(tmp_path).queues == expected
    assert load(tmp_path, env={"RELET_QUEUES": "email=5, default"}).queues == expected
    assert load(tmp_path, flags={"queues": ["email=5", "default"]}).queues == expected
    assert load(tmp_path, flags={"queues": "*=2"}).queues == {"*": 2}


@pytest.mark.parametrize(
    ("sources", "words"),
    [
        ({"env": {"RELET_HEARTBEAT": "40s"}}, ("RELET_HEARTBEAT", "third of the lease", "RELET_HEARTBEAT=30s")),
        ({"flags": {"lease": 0.5}}, ("--lease", "shorter than 1s", "--lease 1m30s")),
        ({"flags": {"lease": "60s", "poll": "60s"}}, ("--poll", "not shorter than the lease", "--poll 2s")),
        ({"env": {"MAX_CONCURRENT_JOBS": "0"}}, ("MAX_CONCURRENT_JOBS", "nothing would ever run")),
        ({"env": {"RELET_SLOTS": "many"}}, ("RELET_SLOTS", "'many'", "whole number")),
        ({"env": {"RELET_LEASE": "soon"}}, ("RELET_LEASE", "'soon'", "not a duration")),
        ({"env": {"RELET_LEAES": "5s"}}, ("RELET_LEAES", "RELET_LEASE")),
        ({"env": {"RELET_URL": "mysql://h/db"}}, ("RELET_URL", "mysql", "postgresql")),
        ({"env": {"RELET_URL": "sqlite:///\udcff"}}, ("RELET_URL", "not valid text")),
        ({"env": {"WORKER_ID": "a\x1b[2Jb"}}, ("WORKER_ID", "control character")),
        ({"flags": {"queues": "email=0"}}, ("--queues", "share 0")),
        ({"flags": {"queues": "=3"}}, ("--queues", "empty")),
        ({"flags": {"offers": "a=b=c"}}, ("--offers",)),
        ({"flags": {"log_format": "xml"}}, ("--log-format", "pretty, json")),
        ({"flags": {"keep_finished": "10s"}}, ("--keep-finished", "shorter than the lease")),
        ({"flags": {"max_payload": "1G"}}, ("--max-payload", "64M")),
        ({"code": {"slotz": 3}}, ("slotz", "Did you mean slots")),
    ],
)
def test_the_error_for_an_invalid_setting_shows_where_it_was_set_why_it_is_wrong_and_a_fix(
    tmp_path: Path, sources: dict[str, object], words: tuple[str, ...]
) -> None:
    text = load_error(tmp_path, **sources)
    assert all(word in text for word in words), text
    assert "\x1b" not in text


def test_unknown_key_in_file_is_rejected_with_suggestion(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('leese = "5s"')
    text = load_error(tmp_path)
    assert "leese" in text
    assert "relet.toml" in text
    assert "lease" in text


def test_invalid_toml_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("lease = = 5")
    assert "not valid TOML" in load_error(tmp_path)


def test_the_fix_suggested_for_an_invalid_value_in_a_toml_file_is_written_in_toml_syntax(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('lease = "0.2s"')
    assert 'Write lease = "1m30s"' in load_error(tmp_path)
    (tmp_path / "relet.toml").write_text("slots = 0")
    assert "Write slots = 10" in load_error(tmp_path)


def test_unrelated_variables_with_relet_prefix_are_ignored(tmp_path: Path) -> None:
    assert load(tmp_path, env={"RELET_HOME": "/x", "RELET_DEMO_LEDGER": "y"}).slots == 10


def test_url_password_is_hidden_in_repr_and_errors(tmp_path: Path) -> None:
    settings = load(tmp_path, env={"RELET_URL": "postgresql://ann:geheim@db/jobs"})
    assert "geheim" in settings.url
    assert "geheim" not in f"{settings!r} {settings} {settings.shown_url}"
    assert "geheim" not in load_error(tmp_path, env={"RELET_URL": "mysql://ann:geheim@db/jobs"})


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("postgresql://ann:p@ss[1]@db:5432/jobs", "postgresql://ann:p%40ss%5B1%5D@db:5432/jobs"),
        ("postgresql://ann:p/s?s#1@db/jobs", "postgresql://ann:p%2Fs%3Fs%231@db/jobs"),
        ("postgresql://ann:p%40ss@one:1,two:2/jobs", "postgresql://ann:p%40ss@one:1,two:2/jobs"),
        ("postgresql://[::1]:5432/jobs?application_name=a:b@c", "postgresql://[::1]:5432/jobs?application_name=a:b@c"),
        ("postgresql://db:5432,db/jobs?application_name=b@c", "postgresql://db:5432,db/jobs?application_name=b@c"),
        ("sqlite:////srv/a:b@c/jobs.db", "sqlite:////srv/a:b@c/jobs.db"),
    ],
)
def test_special_characters_in_url_password_are_escaped(tmp_path: Path, given: str, meant: str) -> None:
    assert load(tmp_path, env={"RELET_URL": given}).url == meant


def test_url_with_invalid_host_is_rejected_without_showing_password(tmp_path: Path) -> None:
    assert "geheim" not in load_error(tmp_path, env={"RELET_URL": "postgresql://ann:geheim@[db/jobs"})


def test_a_pyproject_style_section_header_in_relet_toml_is_rejected_with_a_hint(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("[tool.relet]\nslots = 3\n")
    assert "outside of any table" in load_error(tmp_path)


def test_queue_limits_are_read_from_toml_and_environment(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text(
        '[queue_limits.lead]\nconcurrency = 5\nrate = "50/min"\n[queue_limits.mail]\nper_worker = 2\n'
    )
    limits = load(tmp_path).queue_limits
    assert {queue: format_rule(rule) for queue, rule in limits.items()} == {"lead": "5 50/min", "mail": "2/worker"}
    again = load(tmp_path, env={"RELET_QUEUE_LIMITS": "lead=5 50/min,mail=2/worker"})
    assert again.queue_limits == limits


@pytest.mark.parametrize("text", ["lead", "lead=fast", "lead=0", "=5", "lead=5 6"])
def test_invalid_queue_limits_are_rejected(tmp_path: Path, text: str) -> None:
    assert "RELET_QUEUE_LIMITS" in load_error(tmp_path, env={"RELET_QUEUE_LIMITS": text})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("max_backlog", 999),
        ("max_backlog", -1),
        ("trace_url", "traces.invalid/{trace_id}"),
        ("url", "sqlite"),
        ("offers", 5),
        ("queue_limits", 5),
        ("queue_limits", {"mail": 5}),
        ("queue_limits", {"mail": {"concurrency": 5, "rates": "5/s"}}),
    ],
)
def test_setting_with_an_unusable_value_is_named_in_the_error(tmp_path: Path, name: str, value: Any) -> None:
    assert name in load_error(tmp_path, code={name: value})


def test_secret_of_the_wrong_type_is_refused_without_showing_it(tmp_path: Path) -> None:
    error = load_error(tmp_path, code={"webhook_secret": 9081726354})
    assert "not a string" in error
    assert "9081726354" not in error


def test_worker_capabilities_can_be_a_toml_table(tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text('offers = { region = "eu", gpu = "a100" }')
    assert load(tmp_path).offers == load(tmp_path, flags={"offers": "gpu=a100,region=eu"}).offers


@pytest.mark.parametrize("url", ["postgresql:///jobs", "sqlite:////var/lib/jobs.db", "sqlite:///:memory:"])
def test_absolute_store_url_does_not_depend_on_the_working_directory(tmp_path: Path, url: str) -> None:
    (tmp_path / "relet.toml").write_text(f'url = "{url}"')
    (tmp_path / "src").mkdir()
    assert load(tmp_path / "src").url == url


def test_invalid_pyproject_is_ignored_if_it_does_not_mention_relet(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text("[project")
    (tmp_path / "relet.toml").write_text('lease = "11s"')
    assert load(tmp_path).lease_us == 11 * SECOND


def test_relet_section_of_pyproject_must_be_a_table(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[[tool.relet]]\nlease = "11s"')
    assert "not a table" in load_error(tmp_path)


def test_mock_mode_is_refused_for_a_cluster(tmp_path: Path) -> None:
    assert "mock" in load_error(tmp_path, env={"RELET_URL": "cluster:///data", "RELET_MOCK": "1"})


@pytest.mark.parametrize("name", ["keep_finished", "keep_dead", "keep_audit"])
def test_short_retention_needs_a_unit(tmp_path: Path, name: str) -> None:
    assert 'Write "365d" for days' in load_error(tmp_path, code={name: 365})
    assert "has no unit" in load_error(tmp_path, env={f"RELET_{name.upper()}": "365"})
    for value, seconds in (("365s", 365), (86400, 86400)):
        assert getattr(load(tmp_path, code={name: value}), f"{name}_us") == seconds * SECOND


@pytest.mark.parametrize("make", [Path.mkdir, lambda path: path.symlink_to("gone.toml")], ids=["folder", "link"])
def test_unreadable_relet_toml_is_an_error(tmp_path: Path, make: Any) -> None:
    make(tmp_path / "relet.toml")  # Permissions would not stop root.
    assert "relet.toml cannot be read" in load_error(tmp_path, code={"url": "sqlite:///jobs.db"})


def test_unreadable_pyproject_is_an_error_only_if_nothing_else_names_the_store(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").mkdir()
    assert "pyproject.toml cannot be read" in load_error(tmp_path)
    assert load(tmp_path, code={"url": "sqlite:///jobs.db"}).url == "sqlite:///jobs.db"
