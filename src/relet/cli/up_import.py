"""`relet up import`: programs from PM2's ecosystem files and from Procfiles, as sections of relet.toml."""

from __future__ import annotations

import os
import re
from argparse import Namespace
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from relet.cli.exits import Exit, Problem
from relet.cli.output import Output
from relet.cli.parser import Parser

if TYPE_CHECKING:
    from relet.supervise.imported import Imported

_PROCFILE = re.compile(r"procfile(\..+)?|.+\.procfile", re.IGNORECASE)


def configure(parser: Parser) -> None:
    parser.runs(run)
    parser.add_argument("file", type=Path, metavar="FILE", help="ecosystem.config.js, its JSON or YAML, or a Procfile")
    parser.add_argument("--env", metavar="NAME", default="", help="apply the ecosystem file's env_NAME on top of env")


def run(args: Namespace, out: Output) -> None:
    from relet.supervise.imported import toml
    from relet.supervise.sections import TABLE

    try:
        found = _programs(args.file, args.env)
    except OSError as error:
        raise Problem(
            Exit.NOT_FOUND, f"{args.file} cannot be read: {error.strerror}", "Nothing was imported."
        ) from None
    for line in toml(found, TABLE):
        out.line(line)
    out.say("Append it to relet.toml, then: relet up")
    if not any("relet" in str(program.section.get("command")) for program in found):
        out.say("It runs the programs that are named, and no others. For a worker of Relet add the line: [up.primary]")


def _programs(file: Path, environment: str) -> list[Imported]:
    from relet.job.textfile import decoded
    from relet.supervise import ecosystem, procfile
    from relet.supervise.envfile import variables

    text = decoded(file.read_bytes(), file)
    if not _PROCFILE.fullmatch(file.name):
        return ecosystem.read(text, environment, yaml=file.suffix.lower() in (".yml", ".yaml"))
    env = file.parent / ".env"  # foreman gives it to each program
    if not env.is_file():
        return procfile.read(text)
    beside = os.path.relpath(env)
    return [
        replace(program, section={**program.section, "env_file": beside}) if program.name else program
        for program in procfile.read(text, variables(env))
    ]
