"""`relet cluster`: manage a store that is replicated on three machines.

The subcommands for nodes read `cluster.toml`, and never import the project's code.
"""

from __future__ import annotations

import os
import shutil
import signal
from argparse import SUPPRESS, Namespace
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING

from msgspec.structs import asdict

from relet.cli import cluster_health
from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, add_message_flags, add_output_flags, positive_int
from relet.errors import StoreUnavailable
from relet.records.record import safe_text
from relet.runtime.cluster_file import FILE, TABLE
from relet.runtime.threads import Thread
from relet.runtime.version import __version__
from relet.settings import Settings
from relet.settings.sources import project_dir
from relet.store.open import is_cluster, sqlite_file

if TYPE_CHECKING:
    from relet.store.cluster.config import Cluster

_NODE_NUMBERS = (1, 2, 3)


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    _configure_demo(subcommands.add("demo", "run three nodes here, kill the leader, and prove that nothing was lost"))
    _add_node_subcommands(subcommands)
    cluster_health.configure(
        subcommands.add("health", "show the nodes and the leader; exit status 1 if the cluster cannot write")
    )


def _configure_demo(parser: Parser) -> None:
    parser.add_argument("-A", "--app", metavar="MODULE", help="run your own App; it must not name a URL in its code")
    parser.add_argument(
        "fields", nargs="*", metavar="NAME=VALUE", help="with -A: task=NAME, and the arguments of each job"
    )
    parser.add_argument(
        "--stay", action="store_true", help="keep running until Ctrl-C, so that you can look at the dashboards"
    )
    parser.add_argument(
        "--keep", nargs="?", const="cluster-demo", metavar="DIR", help="keep the nodes' files there (cluster-demo)"
    )
    add_output_flags(parser)
    parser.set_handler(run_demo)


def run_demo(args: Namespace, out: Output) -> int:
    """Run the cluster demo. The exit status is 0 only if its final checks pass."""
    from relet.cli.cluster_demo.scenario import run_cluster_demo

    return run_cluster_demo(args, out)


def _add_node_subcommands(subcommands: Subcommands) -> None:
    init = subcommands.add("init", "create or restore a cluster of three machines; run it on one of them").set_handler(
        run_init
    )
    init.add_argument(
        "addresses",
        nargs="+",
        metavar="ADDRESS",
        help="three addresses, each HOST or HOST:PORT (8710; the next two ports are also used)",
    )
    init.add_argument(
        "--from",
        dest="source",
        metavar="FILE",
        help="start from a backup, a node's replica, or a SQLite store, which is then closed",
    )
    init.add_argument("--file", metavar="PATH", help=f"the configuration file to write ({FILE} beside the settings)")
    init.add_argument("--folder", metavar="PATH", help=f"where nodes keep their data ({TABLE} beside that file)")
    init.add_argument("--yes", action="store_true", help="proceed even if this replaces an existing cluster")
    node = subcommands.add("node", "run this machine's node: etcd, and its replica of the store").set_handler(run_node)
    node.add_argument("--until-eof", action="store_true", help=SUPPRESS)
    add_message_flags(node.add_argument_group("output"))
    replace = subcommands.add(
        "replace", "let a node rejoin after it has lost its disk or changed its address"
    ).set_handler(run_replace)
    replace.add_argument("number", type=int, choices=_NODE_NUMBERS, metavar="NODE", help="1, 2 or 3")
    replace.add_argument("address", nargs="?", metavar="ADDRESS", help="its new address, if that changes")
    compare = subcommands.add("compare", "check that all three replicas are equal; exit status 6 if not").set_handler(
        run_compare
    )
    logs = subcommands.add("logs", "show the latest messages of all nodes, their etcd and their workers, by time")
    _configure_logs(logs)
    for subparser in (init, node):
        subparser.add_argument(
            "--node",
            type=int,
            choices=_NODE_NUMBERS,
            help="this machine's node number, if it cannot be inferred from the addresses (RELET_NODE)",
        )
    for subparser in (node, replace, compare, logs):
        subparser.add_argument("--url", metavar="URL", help=f"cluster:///PATH, if {FILE} is not in this project")
    for subparser in (init, replace, compare, logs):
        add_output_flags(subparser)


def _configure_logs(parser: Parser) -> None:
    parser.add_argument(
        "-n", "--lines", type=positive_int, default=20, metavar="N", help="the number of lines from each log file (20)"
    )
    parser.add_argument("--node", type=int, choices=_NODE_NUMBERS, help="show only this node")
    parser.add_argument("--source", choices=("node", "etcd", "worker"), help="show only the messages of this source")
    parser.set_handler(run_logs)


def run_init(args: Namespace, out: Output) -> None:
    from relet.store.cluster import config, members
    from relet.store.move.new_cluster import first_node, is_working_store

    source = Path(args.source) if args.source else None
    file = Path(args.file) if args.file else project_dir(Path.cwd()) / FILE
    sqlite_store = sqlite_file(Settings.load().url)
    old = config.read(file) if file.exists() else None
    data = args.folder or (old.config.folder if old else TABLE)
    cluster = members.plan(file, args.addresses, data, args.node or config.node_from_environment())
    if old is not None and not args.yes:
        _refuse_replacing(old, args)
    out.info(f"creating the first replica{f' from {args.source}' if args.source else ''}, and starting the log")
    with _reporting_write_errors(), first_node(cluster, source) as folder:
        if old is not None:
            old_file = shutil.copy(file, folder.path / f"previous-{FILE}")
            out.info(f"the data of the old cluster stays where it is, and its file is now {old_file}")
        cluster.write()
    facts = {"file": str(cluster.file), "id": cluster.config.id, "node": folder.number, "folder": str(folder.path)}
    out.record(facts, lambda: out.key_values(facts.items()))
    if source is not None and is_working_store(source):
        out.info(f"{source} is closed now: programs that still use it get an error that names the cluster")
    if sqlite_store is not None and sqlite_store.exists() and not args.source:
        out.info(
            f"warning: the jobs in {sqlite_store} are not in the cluster; to include them, repeat this with --from {sqlite_store}"
        )
    others = " and ".join(str(address) for number, address in cluster.addresses.items() if number != folder.number)
    out.info(
        f"next: copy {file.name} to {others} (it holds a private key, so keep it out of git), then on all three: relet up"
    )


def _refuse_replacing(old: Cluster, args: Namespace) -> None:
    from relet.store.cluster.certificates import client_tls_context
    from relet.store.cluster.peers import fetch_statuses

    if not args.source:
        raise CommandError(
            Exit.REFUSED,
            f"{old.file} already describes a cluster",
            "Nothing was changed. A cluster is initialized only once, on one of its machines.",
            "Next: relet up. To replace it with an empty cluster, repeat the command with --yes",
        )
    if running := fetch_statuses(old, client_tls_context(old)):
        raise CommandError(
            Exit.REFUSED,
            f"the old cluster still runs on node {', '.join(map(str, running))}",
            "Nothing was changed. Jobs that it accepts from now on would be missing from the new cluster.",
            "Next: stop its nodes, or repeat the command with --yes",
        )


def run_node(args: Namespace, out: Output) -> None:
    from relet.cli.processes.process_log import logging_to
    from relet.store.cluster.config import read
    from relet.store.cluster.node import run

    cluster = _load_cluster(args)
    stop = Event()

    def on_signal(*_: object) -> None:
        # This signal handler may have interrupted code that holds the Event's internal lock.
        # Calling `stop.set` directly could therefore deadlock, so call it in a new thread.
        Thread(target=stop.set).start()

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, on_signal)
    if args.until_eof:
        Thread(target=_await_eof, args=(stop,), daemon=True).start()
    with _reporting_write_errors(), logging_to(Settings.load({"url": args.url}), out) as emit:
        run.run_node(read(cluster.file, args.node) if args.node else cluster, __version__, emit, stop)


def _await_eof(stop: Event) -> None:
    """Wait until stdin closes, which means that the parent process has exited. Set the event `stop` 3 seconds later.

    The delay keeps this database node running while the parent's workers requeue their jobs.
    """
    with suppress(OSError):
        os.read(0, 1)
    stop.wait(3)
    stop.set()


def run_replace(args: Namespace, out: Output) -> None:
    from relet.store.cluster.members import remove_member

    with _reporting_write_errors():
        cluster = remove_member(_load_cluster(args), args.number, args.address)
    address = str(cluster.addresses[args.number])
    out.record({"node": args.number, "address": address}, lambda: [f"node {args.number} can now rejoin at {address}"])
    if args.address:
        out.info(f"{cluster.file} has changed: copy it to both other machines")
    out.info(
        f"next: on that machine, run `relet up` without the old {cluster.folder(args.number).path}; "
        "a node that is waiting with an empty folder joins by itself"
    )


def run_compare(args: Namespace, out: Output) -> int:
    from relet.store.cluster.maintenance import compare

    cluster = _load_cluster(args)
    out.info("each node is hashing its replica")
    entry, digests = compare(cluster, lambda node: out.info(f"node {node} is done"))
    differ = len(set(digests.values())) > 1
    is_equal = len(digests) == len(_NODE_NUMBERS) and not differ
    verdict = f"{'the replicas differ' if differ else f'{len(digests)} of 3 replicas are equal'} at entry {entry:,}"
    out.record(
        {
            "is_equal": is_equal,
            "entry": entry,
            "nodes": [{"number": n, "digest": digests.get(n)} for n in _NODE_NUMBERS],
        },
        lambda: [verdict, *out.key_values((f"node {n}", digests.get(n, "no answer")) for n in _NODE_NUMBERS)],
    )
    if differ:
        out.info("if two replicas match, the third node now replaces its replica; otherwise nothing is changed")
    return Exit.OK if is_equal else Exit.UNHEALTHY


def run_logs(args: Namespace, out: Output) -> None:
    from relet.store.cluster.certificates import client_tls_context
    from relet.store.cluster.log import NoAnswer
    from relet.store.cluster.log_files import LogLine, LogQuery
    from relet.store.cluster.peers import fetch_logs

    cluster = _load_cluster(args)
    context = client_tls_context(cluster)
    query = LogQuery.of(args.lines, args.source)
    nodes = (args.node,) if args.node else _NODE_NUMBERS
    lines: list[LogLine] = []
    missing: list[int] = []
    for node in nodes:
        try:
            lines += fetch_logs(cluster, context, node, query)
        except NoAnswer as failure:
            missing.append(node)
            out.info(f"warning: node {node} is left out ({failure}); run this command on its machine")
    if len(missing) == len(nodes):
        raise StoreUnavailable("No cluster node has sent its logs. See: relet cluster health")
    lines.sort(key=lambda line: line.at)
    if out.form != "text":
        out.records("lines", [asdict(line) for line in lines], (), missing_nodes=missing)
        return
    for line in lines:
        at = line.at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
        out.line(f"{out.style.dim(at)}  {line.source} {line.node}  {safe_text(line.message)}")


def _load_cluster(args: Namespace) -> Cluster:
    from relet.store.cluster.config import locate

    settings = Settings.load({"url": args.url})
    if not is_cluster(settings.url):
        raise CommandError(
            Exit.USAGE,
            f"the store {settings.shown_url} is not a cluster",
            f"The URL came from: {settings.source('url')}.",
            f"Next: copy {FILE} here from another node, or create a cluster: relet cluster init",
        )
    return locate(settings.url)


@contextmanager
def _reporting_write_errors() -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise CommandError(Exit.REFUSED, "a file of the cluster cannot be written", str(error)) from error
