"""`relet mcp`: serve tools to an AI assistant over the Model Context Protocol (MCP), on stdin and stdout."""

from __future__ import annotations

import os
import sys
from argparse import Namespace
from contextlib import redirect_stdout
from importlib.util import find_spec

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, add_message_flags, add_store_flags
from relet.operations.visitor import Role


def configure(parser: Parser) -> None:
    parser.set_handler(run)
    roles = [role.word for role in Role]
    parser.add_argument("--role", choices=roles, default="viewer", help="viewer reads, operator changes (viewer)")
    parser.add_argument(
        "--scope",
        action="append",
        default=[],
        metavar="PATTERN",
        help='offer these operations instead of the default ones, such as "dead.*"; may be repeated',
    )
    add_store_flags(parser)
    add_message_flags(parser.add_argument_group("output"))


def run(args: Namespace, out: Output) -> None:
    if find_spec("mcp") is None or find_spec("mcp_types") is None:  # `mcp_types` exists only from version 2 of mcp.
        raise CommandError(
            Exit.USAGE,
            "the MCP server needs the package mcp 2",
            "Nothing was started.",
            "Next: pip install 'relet[mcp]'",
        )
    import asyncio
    import signal

    from relet.cli.host import current_user
    from relet.cli.processes.mcp_tools import Tools, serve
    from relet.cli.target import load_app_or_empty

    # Anything that the App prints during import would corrupt the protocol on stdout.
    with redirect_stdout(sys.stderr):
        app = load_app_or_empty(args, out)
    with app:
        tools = Tools(app, current_user(), Role.read(args.role), args.scope, os.environ.get("RELET_TOKEN", "").strip())
        out.info(f"serving MCP on stdin and stdout: {', '.join(tools.by_name)}")
        # Let Ctrl-C exit at once, instead of waiting for the thread that is blocked reading stdin.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        asyncio.run(serve(tools))
