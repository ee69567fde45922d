"""A stand-in for the supervisor, which controls one process over the supervisor's socket protocol."""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from socket import SHUT_RDWR, socketpair
from threading import Thread
from typing import Self

from relet.work.supervised.protocol import VARIABLE, Order, Phase, Report, reports
from relet.work.system.framing import FrameDecoder, frame, read
from tests.support import warm
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]


class Supervised:
    """A `relet` command as a child process, with the reports that it has sent."""

    def __init__(self, *argv: str, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> None:
        self.reports: list[Report] = []
        self._line, theirs = socketpair()
        variables = {**os.environ, **(env or {}), VARIABLE: str(theirs.fileno())}
        command = [sys.executable, "-m", "relet", *argv]
        self.popen = warm.Popen(command, cwd=cwd, env=variables, pass_fds=[theirs.fileno()])
        theirs.close()
        Thread(target=self._hear, daemon=True).start()

    def _hear(self) -> None:
        with suppress(OSError):
            for body in read(self._line, FrameDecoder()):
                self.reports.append(reports.decode(body))

    def until(self, phase: Phase) -> Report:
        """Wait for the next report of this phase, or return the last report if the process ends first."""
        return until(lambda: next((one for one in self.reports[-1:] if one.phase is phase), None))

    def order(self, order: Order) -> None:
        """Send an order to the process."""
        self._line.sendall(frame(order))

    def vanish(self) -> None:
        """Close the socket without notice, as a killed supervisor does."""
        self._line.shutdown(SHUT_RDWR)
        self._line.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.popen.kill()
        self.popen.wait()
        self._line.close()
