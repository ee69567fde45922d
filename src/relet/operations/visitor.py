"""Describe who is calling a query or an action: the caller's name, role and permission patterns (scopes)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from fnmatch import fnmatchcase
from typing import Literal, Self

from relet.errors import UsageError
from relet.formats.suggest import nearest

EVERYTHING = ("*",)

WORKER_SCOPE = "turns.take"
"""The permission that an API token needs for any request that a remote worker makes."""

_WILD = frozenset("*?[")


class Role(IntEnum):
    """A set of permissions. Each role includes the permissions of the roles before it."""

    VIEWER = 1
    """May read, but not change anything."""
    OPERATOR = 2
    """May also change jobs, queues, dead letters, schedules and limits."""
    ADMIN = 3
    """May also manage tokens, webhooks and keys, and read the audit log."""

    @property
    def word(self) -> str:
        """The role's name in lower case, as users type and see it."""
        return self.name.lower()

    @classmethod
    def read(cls, word: str) -> Self:
        """Return the role with this name. Raises UsageError if there is none."""
        try:
            return cls[word.upper()]
        except KeyError:
            words = [role.word for role in cls]
            raise UsageError(
                f"role {word!r} is not one of {', '.join(words)}. {nearest(word, words)}".strip()
            ) from None


Via = Literal["token", "browser", "open", "python", "cli", "mcp"]
"""How a caller was identified: by an API token, a browser sign-in, a Python program, a command, or `relet mcp`.

"open" means that the server requires no authentication.
"""


@dataclass(frozen=True, slots=True)
class Visitor:
    """The user or program that is calling a query or an action, with its role and permissions."""

    name: str
    role: Role
    via: Via
    scopes: Sequence[str] = EVERYTHING
    """Patterns for the operations that the caller may use, such as "jobs.*"."""
    csrf: str = ""
    """The token that a browser must send with each change, to prevent cross-site request forgery."""

    def may(self, operation: str, role: Role) -> bool:
        """Return whether the caller has at least `role`, and a scope that matches the name `operation`."""
        return self.role >= role and any(fnmatchcase(operation, scope) for scope in self.scopes)

    def has(self, scope: str) -> bool:
        """Return whether the caller has every permission that matches the pattern `scope`, such as "jobs.*"."""
        if scope in self.scopes or "*" in self.scopes:
            return True
        return not _WILD.intersection(scope) and any(fnmatchcase(scope, own) for own in self.scopes)

    def may_decrypt(self, decrypt_role: str) -> bool:
        """Return whether this caller may see decrypted job data.

        `decrypt_role` is the minimum role that the settings require for that.
        """
        return decrypt_role != "nobody" and self.role >= Role.read(decrypt_role)


def names_worker_scope(scopes: Sequence[str]) -> bool:
    """Return whether an API token was created for remote workers, judging by its permission patterns (`scopes`).

    The permission for remote workers is named "turns.take". The pattern "turns.*" also counts, but the general wildcard
    "*" does not.
    """
    return any(scope.startswith("turns.") and fnmatchcase(WORKER_SCOPE, scope) for scope in scopes)


def user_name() -> str:
    """Return the operating system user of this process, or "unknown"."""
    import getpass  # Few commands need this module, so it is imported late to keep startup fast.

    try:
        return getpass.getuser()
    except (KeyError, OSError, ImportError):
        return "unknown"
