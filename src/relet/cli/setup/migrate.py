"""`relet migrate`: show the schema's version and pending migrations, and upgrade it while workers keep running."""

from __future__ import annotations

from argparse import Namespace
from contextlib import suppress

from relet.cli.exits import Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, add_output_flags, add_store_flags
from relet.cli.target import resolve_settings, resolve_settings_and_app
from relet.records.formatting import plural
from relet.store.db.tables import SchemaStep
from relet.store.external_tx.receipts import close_to_public_roles
from relet.store.schema import SchemaState, bring_up_to_date, read_schema_state

_INSTALL_NEWER = "Next: upgrade Relet here. This version must not write to the newer schema."


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser, required=False)
    status = subcommands.add(
        "status", "show the schema's version, and whether this program may write to it"
    ).set_handler(run_status)
    plan = subcommands.add("plan", "show the missing steps, with their SQL").set_handler(run_plan)
    apply = subcommands.add("apply", "run the missing steps; the same as no command").set_handler(run_apply)
    for subparser in (parser.set_handler(run_apply), status, plan, apply):
        add_store_flags(subparser)
        add_output_flags(subparser)
        if subparser is not parser:
            subparser.inherit_defaults(parser)


def run_status(args: Namespace, out: Output) -> int:
    state = read_schema_state(resolve_settings(args, out).url)
    out.record(_record(state), lambda: out.key_values(_status_fields(state)))
    if not state.usable:
        out.info("next: relet migrate" if state.pending else _INSTALL_NEWER)
    return Exit.OK if state.usable else Exit.UNHEALTHY


def run_plan(args: Namespace, out: Output) -> None:
    state = read_schema_state(resolve_settings(args, out).url)
    steps = [{"version": step.version, "name": step.name, "sql": step.text} for step in state.pending]
    out.record(
        {**_record(state), "steps": steps},
        lambda: [f"-- step {step.version}: {step.name}\n{step.text}" for step in state.pending],
    )
    out.info(f"{plural(len(steps), 'step')} missing" + ("; run them: relet migrate" if steps else ""))


def run_apply(args: Namespace, out: Output) -> None:
    settings, app = resolve_settings_and_app(args, out)
    is_empty: bool | None = None

    def report(step: SchemaStep) -> None:
        """Show the progress of an upgrade, whose steps can take long. On an empty database they are of no interest."""
        nonlocal is_empty
        if is_empty is None:
            is_empty = step.version == 1
        if not is_empty:
            out.info(f"step {step.version}: {step.name}: done")

    count = bring_up_to_date(settings.url, report)
    for database in app._databases if app else ():
        with suppress(Exception), database.connect() as sql:  # `relet doctor` reports what stays open.
            close_to_public_roles(sql)
    state = read_schema_state(settings.url)
    out.record({**_record(state), "applied": count}, list)
    done = "Relet's tables were created" if is_empty else f"{plural(count, 'step')} applied"
    out.info(f"{state.engine}: the schema is at version {state.version}; {done}")


def _record(state: SchemaState) -> dict[str, object]:
    return {
        "engine": state.engine,
        "version": state.version,
        "floor": state.floor,
        "newest": state.newest,
        "pending": [step.name for step in state.pending],
        "usable": state.usable,
    }


def _status_fields(state: SchemaState) -> list[tuple[str, object]]:
    return [
        ("engine", state.engine),
        ("schema", f"version {state.version}" if state.version else "none yet"),
        ("this program supports", f"version {state.newest}"),
        ("missing", ", ".join(step.name for step in state.pending) or "nothing"),
    ]
