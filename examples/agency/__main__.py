"""An automated web agency.

python -m examples.agency             run the demo under `relet up --dev`, kill a worker, and verify the results
python -m examples.agency leads 10    enqueue sample leads for a `relet up --dev` running in this example's folder
python -m examples.agency serve       serve the sites, the lead webhook and the dashboard (started by `relet up`)
python -m examples.agency mailbox     run a test mail server (started by `relet up`)
"""

from __future__ import annotations

import os
import random
import signal
import socket
import sys
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from pathlib import Path
from tempfile import mkdtemp
from urllib.parse import urlsplit

from examples.retry import migrate

HERE = Path(__file__).parent
LIMITS = "lead=5 3000/min,site=3 1200/min,mail=10 6000/min,delivery=2 1800/min"
"""Queue limits for the demo: the usual concurrency, but much higher rates so that the demo finishes quickly."""


def main() -> int:
    """Run the chosen subcommand, or the demo. The demo exits with status 0 only if all its checks pass."""
    args = _parse_arguments()
    os.chdir(HERE)  # This folder contains relet.toml, which sets the store's URL.
    match args.command:
        case "leads":
            return _enqueue_leads(args.how_many)
        case "serve":
            return _serve(args.host)
        case "mailbox":
            return _run_mail_server()
        case _:
            return _start_demo(args)


def _enqueue_leads(count: int) -> int:
    from examples.agency import leads, tasks

    with tasks.open_app():
        samples = leads.sample_leads(count, first=random.randrange(1_000_000))
        jobs = tasks.app.enqueue_many(tasks.judge.call(lead) for lead in samples)
    print(f"Enqueued {len(jobs)} leads in the queue 'lead'.")
    return 0


def _serve(host: str) -> int:
    import uvicorn

    from examples.agency import tasks
    from examples.agency.service import service

    is_loopback = host == "127.0.0.1"
    if not is_loopback and tasks.SECRET == tasks.PUBLIC_SECRET:
        print(
            "The default webhook secret is public. Set CLAY_WEBHOOK_SECRET to the sender's signing secret.",
            file=sys.stderr,
        )
        return 2
    with tasks.open_app():
        print(f"{tasks.HOME}/admin/workers", flush=True)
        web_app = service(open_to_local=is_loopback, hosts=("127.0.0.1", "localhost") if is_loopback else ())
        uvicorn.run(web_app, host=host, port=urlsplit(tasks.HOME).port or 80, log_level="warning", access_log=False)
    return 0


def _run_mail_server() -> int:
    from examples.agency import mail, tasks
    from examples.agency.mailbox import Mailbox

    Mailbox(tasks.FOLDER / "mails").listen(mail.SERVER).start()
    signal.pause()
    return 0


def _start_demo(args: Namespace) -> int:
    folder = mkdtemp(prefix="agency-")
    os.environ.update(
        RELET_URL=args.url or f"sqlite:///{folder}/jobs.db",
        RELET_QUEUE_LIMITS=LIMITS,
        AGENCY_FOLDER=folder,
        AGENCY_HOME=f"http://127.0.0.1:{_free_port()}",
        AGENCY_SMTP=f"127.0.0.1:{_free_port()}",
    )
    if args.url:
        migrate()
    from examples.agency.demo import run_demo  # The app reads the environment on import, so import it only now.

    return run_demo(args.leads, stay=args.stay)


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def _parse_arguments() -> Namespace:
    parser = ArgumentParser(
        prog="python -m examples.agency", description=__doc__, formatter_class=RawDescriptionHelpFormatter
    )
    parser.add_argument("--url", help="store URL, such as an empty PostgreSQL database (default: a new SQLite file)")
    parser.add_argument("--leads", type=int, default=40, help="number of leads to send (default: 40)")
    parser.add_argument("--stay", action="store_true", help="keep the sites and the dashboard running until Ctrl-C")
    commands = parser.add_subparsers(dest="command", required=False)
    leads = commands.add_parser("leads", help="enqueue sample leads")
    leads.add_argument("how_many", type=int, nargs="?", default=10)
    serve = commands.add_parser("serve", help="serve the sites, the lead webhook and the dashboard")
    serve.add_argument("--host", default="127.0.0.1")
    commands.add_parser("mailbox", help="run a test mail server")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
