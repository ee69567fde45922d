"""What is asked of a running supervisor: by `relet up …` over its control socket, by its own threads with `Supervisor.post`."""

from __future__ import annotations

import msgspec

from relet.records.slots import SlotInfo


class AskStatus(msgspec.Struct, tag="status", frozen=True):
    """How these stand."""

    names: tuple[str, ...] = ()


class Reload(msgspec.Struct, tag="reload", frozen=True):
    """New processes in the place of old ones, slot by slot, by a configuration that is read anew.

    Ends at the first one that does not get ready."""

    names: tuple[str, ...] = ()
    """Of programs or slots; none: all."""


class Restart(msgspec.Struct, tag="restart", frozen=True):
    """End these, then start them: also what is stopped or errored."""

    names: tuple[str, ...] = ()


class Start(msgspec.Struct, tag="start", frozen=True):
    """Start what is stopped or errored."""

    names: tuple[str, ...] = ()


class Stop(msgspec.Struct, tag="stop", frozen=True):
    """End these, and leave them stopped."""

    names: tuple[str, ...] = ()


class Delete(msgspec.Struct, tag="delete", frozen=True):
    """End these, and forget them until the configuration is read again."""

    names: tuple[str, ...] = ()


class Scale(msgspec.Struct, tag="scale", frozen=True):
    """So many slots of a program. Which ones go: `going`, by number of the slot; without it the last ones."""

    name: str
    instances: int
    going: tuple[int, ...] = ()


class End(msgspec.Struct, tag="end", frozen=True):
    """End everything, and the supervisor itself."""


Request = AskStatus | Reload | Restart | Start | Stop | Delete | Scale | End


class Answer(msgspec.Struct, frozen=True):
    """What came of a request."""

    good: bool = True
    said: str = ""
    slots: tuple[SlotInfo, ...] = ()
    """Those that were asked for, as they stand now."""
    pid: int = 0
    """Of the supervisor."""
