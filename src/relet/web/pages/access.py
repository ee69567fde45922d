"""What people did, and who may come in."""

from __future__ import annotations

from relet.web.pages.page import Facts, Look, Page

PAGE = 50
ASKED = ("who", "act", "subject", "before")


def gather(look: Look) -> Facts:
    """What is asked."""
    return {"asked": conditions(look)}


def conditions(look: Look) -> dict[str, str]:
    """The filter of the page."""
    return {name: look.query[name] for name in ASKED if look.asked(name)}


def _rows(look: Look) -> Facts:
    found = look.read("audit.list", **conditions(look), limit=PAGE)
    return {"rows": found.audit, "next": found.next}


def _tokens(look: Look) -> Facts:
    return {"tokens": look.read("tokens.list").tokens if look.may("tokens.list") else []}


PAGES = (
    Page(
        "audit",
        "/audit",
        "Audit & tokens",
        "audit.list",
        gather,
        panels={"rows": _rows, "tokens": _tokens},
        key="a",
        group="Set up",
    ),
)
