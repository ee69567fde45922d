"""`relet completion`: print a shell script that completes the commands and flags of `relet`."""

from __future__ import annotations

from argparse import Namespace
from itertools import dropwhile

from relet.cli.output import Output
from relet.cli.parser import Parser, add_message_flags

# Generating a script imports every command, which is too slow for each shell start. So users should save it to a file.
_INSTALL_HINTS = {
    "bash": "To install it: relet completion bash > ~/.local/share/bash-completion/completions/relet",
    "zsh": "To install it: relet completion zsh > ~/.zfunc/_relet, and add ~/.zfunc to fpath before compinit",
}
SHELLS = tuple(_INSTALL_HINTS)


def configure(parser: Parser) -> None:
    parser.set_handler(run)
    parser.add_argument("shell", choices=SHELLS, help="the shell to write the script for")
    add_message_flags(parser)


def run(args: Namespace, out: Output) -> None:
    out.stdout.write(generate_script(args.shell))
    if out.stdout.isatty():
        out.info(_INSTALL_HINTS[args.shell])


def generate_script(shell: str) -> str:
    """Generate the completion script from the argument parser, with a header that explains how to install it."""
    import shtab

    from relet.cli.program import build

    first_line, *lines = shtab.complete(build("*"), shell).splitlines(keepends=True)
    header = f"# Completes the commands and flags of `relet` in {shell}.\n# {_INSTALL_HINTS[shell]}\n"
    body = "".join(dropwhile(lambda line: line.startswith("#") or not line.strip(), lines))
    return f"{first_line}{header}\n{body}" if first_line.startswith("#compdef") else f"{header}\n{body}"
