"""PM2 ecosystem files and Procfiles are imported without being executed, and every omitted option is reported."""

import json
import sys
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.errors import UsageError
from relet.supervise.config import programs
from relet.supervise.pm2_import import Imported, from_ecosystem, from_procfile, toml
from tests.cli.conftest import Cli, cli

__all__ = ["cli"]

FILE = """\
// What PM2 runs
module.exports = {
  apps: [{
    name: 'worker-primary', /* the first */
    script: 'workers/manager.py',
    args: "--queue mail --note 'two words'",
    instances: 1,
    autorestart: true,
    max_memory_restart: '1G',
    min_uptime: '10s',
    max_restarts: 10,
    restart_delay: 4000,
    exec_mode: 'fork',
    vizion: false,
    env: { WORKER_INSTANCE: 'primary', PORT: 80 },
    env_staging: { WORKER_INSTANCE: "sta\\u0067ing" },
  }],
};
"""


def test_pm2_ecosystem_file_is_converted_to_config_sections_with_the_same_option_names() -> None:
    (app,) = from_ecosystem(FILE)
    assert app.name == "worker-primary"
    assert app.section == {
        "command": "python workers/manager.py --queue mail --note 'two words'",
        "stop_signal": "SIGINT",
        "instances": 1,
        "autorestart": True,
        "max_restarts": 10,
        "max_memory_restart": "1G",
        "min_uptime": "10s",
        "restart_delay": "4000ms",
        "env": {"WORKER_INSTANCE": "primary", "PORT": "80"},
    }
    assert [sentence.partition(" ")[0] for sentence in app.left_out] == ["exec_mode", "vizion"]


def test_variables_of_the_selected_pm2_environment_override_the_default_ones() -> None:
    (app,) = from_ecosystem(FILE, "staging")
    assert app.section["env"] == {"WORKER_INSTANCE": "staging", "PORT": "80"}


@pytest.mark.parametrize(
    ("code", "line"),
    [
        ("const os = require('os');\nmodule.exports = {apps: []}", 1),
        ("module.exports = {\n  apps: [{script: 'a', cwd: process.env.HOME}]}", 2),
        ("module.exports = {apps: [{script: `${x}`}]}", 1),
        ("module.exports = {apps: [{script: 'a' + 'b'}]}", 1),
        ("module.exports = {\n  script: `a`}", 2),
        ("module.exports = {script: 'a'};\n// More\nmodule.exports.cwd = 'b';\n", 3),
        ("module.exports = {apps: [", 1),
        ("", 1),
    ],
)
def test_javascript_code_is_rejected_with_line_number_and_hint(code: str, line: int) -> None:
    with pytest.raises(UsageError, match=rf"(?s)^line {line} .*Nothing was imported.*JSON.stringify"):
        from_ecosystem(code)


@pytest.mark.parametrize(
    "text",
    [
        '"use strict"\nexport default {script: "a;"}',
        "/* module.exports = 1 */ module.exports={script: 'a;'} ; /* The end; */ // really\n",
        '{"script": "a;", // A comment\n}',
    ],
)
def test_comments_and_semicolons_around_the_exported_value_are_skipped(text: str) -> None:
    assert from_ecosystem(text) == from_ecosystem('{"script": "a;"}')


@pytest.mark.parametrize(
    ("text", "message"), [(FILE, "^reading JavaScript needs json5"), ("{script: 'a'}", "not valid JSON: .* line 1")]
)
def test_only_json_is_read_without_json5(monkeypatch: pytest.MonkeyPatch, text: str, message: str) -> None:
    monkeypatch.setitem(sys.modules, "json5", None)
    assert from_ecosystem('{"script": "a.py"}')
    with pytest.raises(UsageError, match=f"{message}.*pip install json5"):
        from_ecosystem(text)


def test_missing_script_or_duplicate_name_is_rejected() -> None:
    with pytest.raises(UsageError, match="needs a `script`"):
        from_ecosystem('{"name": "x"}')
    with pytest.raises(UsageError, match="two apps are called 'a'"):
        from_ecosystem('[{"script": "a.py"}, {"script": "b/a.py"}]')


texts = st.text().filter(lambda text: "\0" not in text)
values = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**20), 10**20) | st.floats(-1e20, 1e20) | texts,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(texts, inner, max_size=4),
    max_leaves=10,
)


@pytest.mark.slow
@given(values)
def test_javascript_literal_parser_reads_any_json_value(value: object) -> None:
    text = json.dumps({"script": "a.py", "env": {"VALUE": value}})
    assert from_ecosystem(f"module.exports = {text};") == from_ecosystem(text)


@pytest.mark.parametrize(
    "app",
    [
        {"script": "python worker.py --all"},
        {"cmd": "cd app && node server.js", "args": "passed over"},
        {"script": "bin/serve", "args": ["a b", 3]},
        {"script": "a.py", "cron_restart": "0 30 4 * * *"},
        {"script": "a.py", "cron_restart": "0"},
        {"script": "a.py", "max_restarts": None, "min_uptime": "soon"},
        {"script": "a.py", "name": 7, "kill_timeout": 1600.5, "\x7f\n": 1},
    ],
)
def test_unusual_ecosystem_values_produce_valid_config(app: dict[str, object], tmp_path: Path) -> None:
    (tmp_path / "relet.toml").write_text("\n".join(toml(from_ecosystem(json.dumps([app])), "up")))
    assert len(programs(tmp_path)) == 1


def test_pm2_apps_with_a_shell_command_or_a_six_field_cron_expression_are_converted() -> None:
    apps = "- script: cd app && node server.js\n- script: a.py\n  cron_restart: 0 30 4 * * *\n- {script: b.py, cron_restart: 0}"
    shell, timed, off = from_ecosystem(apps, yaml=True)
    assert shell.section["command"] == ["bash", "-c", "cd app && node server.js"]
    assert timed.section["cron_restart"] == "30 4 * * *"
    assert timed.section["cron_tz"] == "UTC"
    assert "cron_restart" not in off.section


def test_yaml_values_have_the_types_that_pm2_gives_them() -> None:
    unchanged = ["NO", "off", "yes", "9:30", "2026-03-04", "1.2.3", "1_000", "=", "true", "-7"]
    values = dict(zip(unchanged, unchanged, strict=True))
    values |= {"0123": "123", "'0123'": "0123", "0o17": "15", "1e3": "1000", "1.10": "1.1", "TRUE": "true", "": ""}
    lines = "".join(f"    V{index}: {written}\n" for index, written in enumerate(values))
    first, second = from_ecosystem(f"- &a\n  script: a.js\n  env:\n{lines}- {{<<: *a, name: no}}", yaml=True)
    assert list(first.section["env"].values()) == list(values.values())
    assert first.left_out == (f"env.V{len(values) - 1} has no value, so it is empty",)
    assert (second.name, second.section) == ("no", first.section)


def test_unknown_pm2_environment_is_rejected() -> None:
    """If only some apps lack the environment, they get a note."""
    with pytest.raises(UsageError, match=r"no app in the file has env_stage\. .* one of: staging"):
        from_ecosystem(FILE, "stage")
    _, other = from_ecosystem('[{"script": "a.py", "env_live": {}}, {"script": "b.py"}]', "live")
    assert other.left_out == ("this app has no env_live, so only its env is used",)


def test_invalid_json_ecosystem_file_is_reported_as_a_json_syntax_error() -> None:
    with pytest.raises(UsageError, match=r"not valid JSON: .* line 2 column"):
        from_ecosystem('{"apps": [\n{"script" "a.py"}]}')


@pytest.mark.parametrize(
    ("text", "message"),
    [("# none\n", "has no line"), ("web: a\nweb: b", "two process types are called 'web'"), ("env: a", "is a key of")],
)
def test_procfile_that_gives_no_usable_programs_is_rejected(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        from_procfile(text)


def test_long_leading_comments_do_not_hang_parser() -> None:
    rule = "/" * 5_000
    with pytest.raises(UsageError, match="line 3 is not plain data in JSON5: const a = 1"):
        from_ecosystem(f"{rule}\n{rule}\nconst a = 1")
    assert from_ecosystem(f"{'// x' * 50}\n'use strict';\n/* {rule} */ module.exports = {{script: 'a.py'}}")


def test_procfile_import_follows_heroku_and_foreman_conventions() -> None:
    release, *programs = from_procfile(
        "# all\nrelease: ./manage.py migrate\nweb: relet web --port 8000\n\nmail: PORT=1 python mail.py\n"
        "log: tail -f $LOG | cat\nclock: exec python clock.py\nbeat: python beat.py # each second\n"
    )
    assert [(program.name, program.section["command"]) for program in programs] == [
        ("web", "relet web --port 8000"),
        ("mail", ["sh", "-c", "PORT=1 python mail.py"]),
        ("log", ["sh", "-c", "tail -f $LOG | cat"]),
        ("clock", ["sh", "-c", "exec python clock.py"]),
        ("beat", ["sh", "-c", "python beat.py # each second"]),
    ]
    assert [program.section["env"]["PORT"] for program in programs] == ["5000", "5100", "5200", "5300", "5400"]
    assert (release.name, "once" in release.left_out[0]) == ("", True)
    assert from_procfile("web: x", {"PORT": "3000"})[0].section["env"] == {"PORT": "3000"}
    with pytest.raises(UsageError, match="line 2 of the Procfile"):
        from_procfile("web: x\nnothing")


names = st.text(min_size=1)
sections = st.dictionaries(
    names,
    names | st.integers(-(2**62), 2**62) | st.booleans() | st.lists(names) | st.dictionaries(names, names),
    max_size=5,
)


@pytest.mark.slow
@given(name=names, section=sections)
def test_generated_toml_round_trips(name: str, section: dict[str, object]) -> None:
    lines = toml([Imported(name, section, ("watch is left out",))], "up.programs")
    assert tomllib.loads("\n".join(lines)) == {"up": {"programs": {name: section}}}


def test_import_command_prints_a_valid_supervisor_config(cli: Cli, tmp_path: Path) -> None:
    Path("ecosystem.config.js").write_text(FILE)
    Path("Procfile").write_text("release: true\nworker: relet worker --slots 4\n")
    Path(".env").write_text("CITY=Oslo\n")
    printed = [cli("up", "import", "ecosystem.config.js", "--env", "staging").out, cli("up", "import", "Procfile").out]
    Path("relet.toml").write_text("\n".join(printed))
    theirs, ours = programs(tmp_path)
    assert (theirs.name, theirs.command[:2]) == ("worker-primary", ("python", "workers/manager.py"))
    assert theirs.env["WORKER_INSTANCE"] == "staging"
    assert ours.command[-3:] == ("worker", "--slots", "4")
    assert ours.env["CITY"] == "Oslo"


def test_import_warns_when_no_program_is_a_worker(cli: Cli) -> None:
    Path("Procfile").write_text("web: gunicorn shop:api\n")
    assert "[up.primary]" in cli("up", "import", "Procfile").err
    Path("Procfile").write_text("web: gunicorn shop:api\nworker: relet worker\n")
    assert "[up.primary]" not in cli("up", "import", "Procfile").err


def test_import_command_reports_a_file_that_is_missing_or_cannot_be_parsed(cli: Cli) -> None:
    assert cli("up", "import", "nowhere.json").status == 3
    Path("ecosystem.config.js").write_text("const a = 1")
    refused = cli("up", "import", "ecosystem.config.js")
    assert (refused.status, refused.out) == (2, "")
    assert "JSON.stringify" in refused.err


@pytest.mark.parametrize(
    ("interpreter", "command"), [("venv/bin/python", "venv/bin/python a.py 7"), ("none", "a.py 7")]
)
def test_explicit_interpreter_overrides_the_one_for_the_file_extension(interpreter: str, command: str) -> None:
    (app,) = from_ecosystem(json.dumps({"script": "a.py", "interpreter": interpreter, "args": 7}))
    assert app.section["command"] == command


@pytest.mark.parametrize(
    ("apps", "message"), [([], "no apps"), ([{"script": " "}], "needs a `script`"), ([{"script": "a\0.py"}], "NUL")]
)
def test_ecosystem_file_without_a_usable_script_is_rejected(apps: list[object], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        from_ecosystem(json.dumps({"apps": apps}))


def test_import_keeps_what_runs_and_when(cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    apps = [
        {"script": "wipe.py", "autostart": False},
        {"script": "report.py", "env_file": ".env.live", "cron_restart": "0 9 * * *"},
    ]
    (tmp_path / "apps.json").write_text(json.dumps(apps))
    (tmp_path / ".env.live").write_text("MODE=live\n")
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    (tmp_path / "relet.toml").write_text(cli("up", "import", "apps.json").out)
    (report,) = programs(tmp_path)
    assert (report.name, report.env["MODE"], report.cron_tz) == ("report", "live", "Asia/Tokyo")


@pytest.mark.parametrize(
    ("keys", "time_zone", "reason"),
    [
        ({"cron_restart": "*/5 * * * * *"}, "UTC", "seconds"),
        ({"cron_restart": "0 9 * * *"}, "", "TZ=Europe/Oslo"),
        ({"cron_restart": "0 9 * * *", "autostart": False}, "UTC", "at its start"),
        ({"cron_restart": "0 25 * * *"}, "UTC", "25"),
        ({"autorestart": "false"}, "UTC", "autorestart"),
    ],
)
def test_app_that_would_run_at_other_times_is_refused(keys: dict[str, object], time_zone: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        from_ecosystem(json.dumps({"script": "a.py", **keys}), time_zone=time_zone)
