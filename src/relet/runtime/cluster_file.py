"""A `cluster.toml` in the project names the store, so that copying it to a machine is all the configuration that it needs."""

from __future__ import annotations

import os
from pathlib import Path

FILE = "cluster.toml"
TABLE = "relet-cluster"
"""Tells our file from that of another program. Also the name of the folder beside it in which nodes keep their data."""


def is_ours(file: Path) -> bool:
    """Whether the file describes a cluster of Relet."""
    try:
        return TABLE.encode() in file.read_bytes().replace(b"\0", b"")  # which UTF-16 has between letters
    except PermissionError:  # another user must get an error, not a private SQLite file that no worker reads
        return os.access(file.with_name(TABLE), os.F_OK)
    except OSError:
        return False
