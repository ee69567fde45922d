"""With `log_format = "json"`, `relet up` writes one JSON object per line for a log collector."""

import json
import os
import pty
import subprocess
import sys
from io import StringIO
from pathlib import Path
from threading import Event

import pytest

from relet.cli.output import PLAIN
from relet.cli.processes.up_json import json_line
from relet.cli.processes.up_status import Console
from relet.logs.output import MAX_QUEUED_LINES
from tests.support.up import Up, python

PRINTS = {"command": python("print('plain'); print('{\"level\": \"info\"}')"), "autorestart": False}


@pytest.mark.parametrize("text", ['{"a": 1.10, "b": {"c": "é"}}', "{}", ' { "a":1 } ', '{"up_process": "inner"}'])
def test_object_keeps_its_fields_and_gains_the_process(text):
    assert json.loads(json_line("mail", text)) == json.loads(text) | {"up_process": "mail"}


@pytest.mark.parametrize("text", ["plain", "", "[1]", "3", '{"a": 1', '{"a": 1} more', "{'a': 1}", '{"a": NaN}'])
def test_other_line_becomes_a_message(text):
    line = json.loads(json_line("mail", text))
    assert line == {"at": line["at"], "message": text, "up_process": "mail"}


def test_notice_of_dropped_lines_is_json():
    is_read = Event()

    class SlowStream(StringIO):
        def write(self, text):
            is_read.wait()
            return super().write(text)

    stream = SlowStream()
    console = Console(stream, PLAIN, as_json=True)
    for _ in range(2 * MAX_QUEUED_LINES + 1):
        console.print("mail", b"{}")
    is_read.set()
    console.close()
    assert any("were dropped" in json.loads(line).get("message", "") for line in stream.getvalue().splitlines())


def test_error_at_the_start_is_one_object(cli):
    Path("relet.toml").write_text('log_format = "json"\n[up.mail]\ninstances = 0\n')
    ran = cli("up")
    assert ran.status == 78
    assert "mail.instances" in json.loads(ran.err)["message"]


@pytest.mark.slow
def test_every_line_of_the_supervisor_and_its_programs_is_an_object(tmp_path):
    with Up(tmp_path, {"shop": PRINTS}) as up:
        assert up.popen.wait(45) == 0
    lines = [json.loads(line) for line in up.said.splitlines()]
    assert {line["up_process"] for line in lines} == {"supervisor", "shop"}
    plain, structured = (line for line in lines if line["up_process"] == "shop")
    assert (plain["message"], structured) == ("plain", {"level": "info", "up_process": "shop"})


@pytest.mark.slow
def test_text_logs_keep_their_prefix(tmp_path):
    with Up(tmp_path, {"shop": PRINTS}, RELET_LOG_FORMAT="pretty") as up:
        assert up.popen.wait(45) == 0
    assert "| plain\n" in up.said


@pytest.mark.slow
def test_terminal_and_log_files_keep_their_format(tmp_path):
    settings = f'log_format = "json"\n[up.shop]\nautorestart = false\ncommand = {json.dumps(PRINTS["command"])}'
    (tmp_path / "relet.toml").write_text(settings)
    screen, terminal = pty.openpty()
    try:
        subprocess.run([sys.executable, "-m", "relet", "up"], cwd=tmp_path, stderr=terminal, check=True)
        assert b"| plain" in os.read(screen, 65536)
    finally:
        os.close(screen)
        os.close(terminal)
    assert "up_process" not in (tmp_path / ".relet/logs/shop.log").read_text()
