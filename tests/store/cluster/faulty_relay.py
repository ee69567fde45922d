"""Run a node whose relay fails on request: `python -m tests.store.cluster.faulty_relay FILE … cluster node …`.

The relay takes its next fault from FILE, as a moment and a fault such as "before kill", and deletes the file.
"""

import signal
import sys
import threading
from contextlib import suppress
from pathlib import Path

import relet.cli
from relet.store.cluster.node.relay_server import RelayServer
from relet.store.cluster.writer import Writer

ORDER = Path(sys.argv[1])


def strike(moment: str) -> None:
    fault = None
    with suppress(FileNotFoundError):
        if (words := ORDER.read_text().split())[:1] == [moment]:
            ORDER.unlink()
            fault = words[1]
    if fault == "disconnect":
        raise ConnectionResetError
    if fault:
        signal.pthread_kill(threading.get_ident(), {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP}[fault])


def make_faulty(server: RelayServer) -> None:
    writer: Writer = server._committer._db.writer
    append, answer = writer.append, server.answer

    def faulty_append(*arguments):
        strike("before")
        appended = append(*arguments)
        strike("after")
        return appended

    def faulty_answer(body: bytes) -> bytes:
        reply = answer(body)
        strike("reply")
        return reply

    writer.append, server.answer = faulty_append, faulty_answer


if __name__ == "__main__":
    create = RelayServer.__init__
    RelayServer.__init__ = lambda server, *arguments: create(server, *arguments) or make_faulty(server)
    relet.cli.main(sys.argv[sys.argv.index("cluster") :])
