"""`relet dead causes`, `muted`, `mute` and `unmute`: why jobs are dead, and what nobody wants to hear of any more."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence

from relet.cli.exits import Exit
from relet.cli.host import host
from relet.cli.output import Output
from relet.cli.parser import Verbs, add_output_flags, add_store_flags
from relet.cli.table import Column
from relet.errors import NotFound
from relet.operations import causes
from relet.records.dead import MutedCause
from relet.records.words import ago, plural


def configure(verbs: Verbs) -> None:
    """The verbs on causes, beside those on single dead letters."""
    causes = verbs.add("causes", "why they are dead: the newest 10,000, grouped by task and error").runs(run_causes)
    causes.add_argument("--task", default="", help="only of this task, by its whole name")
    causes.add_argument("--queue", default="", help="only of this queue")
    muted = verbs.add("muted", "causes that are muted").runs(run_muted)
    mute = verbs.add("mute", "resolve dead letters of a cause, now and whenever they come").runs(run_mute)
    mute.add_argument("--notes", default="", help="why nobody has to look at them")
    unmute = verbs.add("unmute", "let later ones wait for somebody again").runs(run_unmute)
    for verb in (mute, unmute):
        verb.add_argument("causes", nargs="+", metavar="CAUSE", help="its name in `relet dead causes`")
    note = verbs.add("note", "write the note of a cause; it is still there when the cause comes back").runs(run_note)
    note.add_argument("cause", metavar="CAUSE", help="its name in `relet dead causes`")
    note.add_argument("note", help='the text; "" removes it')
    for verb in (causes, muted, mute, unmute, note):
        add_store_flags(verb)
        add_output_flags(verb)


def run_causes(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        now = at.store.now()
        asked = {"task": args.task or None, "queue": args.queue or None, "limit": causes.MOST_FAILURES}
        found = at.do(causes.ls, **asked).causes
    columns = [
        Column("cause", lambda cause: cause.key),
        Column("jobs", lambda cause: f"{cause.jobs:,}", right=True),
        Column("last", lambda cause: ago(cause.last_at, now), right=True),
        Column("task", lambda cause: cause.task, flexible=True),
        Column("error", lambda cause: cause.line, flexible=True),
        Column("came back", lambda cause: ago(cause.returned_at, now), right=True, spare=True),
        Column("note", lambda cause: cause.note, flexible=True, spare=True),
    ]
    out.records("causes", found, columns, "nothing to review")
    return Exit.OK


def run_note(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        found = at.do(causes.note, cause=args.cause, note=args.note)
    out.record(found, lambda: [f"note of cause {found.cause} {'saved' if found.note else 'removed'}"])
    return Exit.OK


def run_muted(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        found, now = at.do(causes.muted).muted, at.store.now()
    _tell(out, now, found, "no cause is muted")
    return Exit.OK


def run_mute(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        done = at.do(causes.mute, causes=args.causes, note=args.notes).jobs
        found, now = at.do(causes.muted).muted, at.store.now()
    _tell(out, now, [one for one in found if one.key in args.causes])
    out.say(f"muted; {plural(done, 'dead letter')} resolved")
    return Exit.OK


def run_unmute(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        found, now = {one.key: one for one in at.do(causes.muted).muted}, at.store.now()
        if strange := [cause for cause in args.causes if cause not in found]:
            raise NotFound(
                f"The cause {strange[0]!r} is not muted. Nothing was changed. See those that are: relet dead muted"
            )
        at.do(causes.unmute, causes=args.causes)
    _tell(out, now, [found[cause] for cause in args.causes])
    out.say("not muted any more; what was resolved stays so")
    return Exit.OK


def _tell(out: Output, now: int, found: Sequence[MutedCause], empty: str = "") -> None:
    columns = [
        Column("cause", lambda muted: muted.key),
        Column("jobs", lambda muted: f"{muted.jobs:,}", right=True),
        Column("last", lambda muted: ago(muted.last_at, now), right=True),
        Column("task", lambda muted: muted.task, flexible=True),
        Column("error", lambda muted: muted.line, flexible=True),
        Column("by", lambda muted: muted.muted_by, flexible=True, spare=True),
        Column("notes", lambda muted: muted.notes, flexible=True, spare=True),
    ]
    out.records("muted", found, columns, empty)
