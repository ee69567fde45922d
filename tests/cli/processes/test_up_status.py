"""The table printed by `relet up status`, and the exit status of `relet up` for invalid settings."""

from io import StringIO
from pathlib import Path

from relet.cli.output import Output
from relet.cli.processes.up_status import print_slots
from relet.records.slots import SlotInfo
from relet.supervise.control import Answer
from tests.cli.conftest import Cli


def slot(**said: object) -> SlotInfo:
    plain = dict.fromkeys(SlotInfo.__struct_fields__, 0) | {"trouble": "", "ailments": []}
    return SlotInfo(**{**plain, **said})  # type: ignore[arg-type]  # by name


def test_status_shows_that_a_replaced_process_is_still_finishing_its_jobs() -> None:
    """The replacement process in the same slot is already online."""
    stdout = StringIO()
    print_slots(Answer(slots=(slot(name="mail", state="online", draining=1),)), Output(stdout, StringIO(), StringIO()))
    assert "1 older process draining" in stdout.getvalue()


def test_supervisor_exits_with_status_78_if_the_settings_file_is_invalid(cli: Cli) -> None:
    """systemd does not restart a service that exits with this status."""
    for text in ("up = 3\n", "[up\n", "slotz = 1\n[up.mail]\n"):
        Path("relet.toml").write_text(text)
        assert cli("up").status == 78, text
