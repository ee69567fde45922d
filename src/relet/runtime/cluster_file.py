"""Recognize a `cluster.toml` file in a project.

The file selects the store, so copying it to a machine is all the configuration that the machine needs.
"""

from __future__ import annotations

import os
from pathlib import Path

FILE = "cluster.toml"
TABLE = "relet-cluster"
"""The TOML table that distinguishes Relet's `cluster.toml` from another program's.

It is also the name of the folder next to the file in which nodes keep their data.
"""


def is_ours(file: Path) -> bool:
    """Return whether the file describes a Relet cluster, or is empty, as it is after a failed copy."""
    try:
        # In a UTF-16 file, NUL bytes separate the letters, so remove them before searching for the table name.
        content = file.read_bytes().replace(b"\0", b"")
        return TABLE.encode() in content or not content.strip()
    # If the file is unreadable, treat it as Relet's when the cluster's data folder is next to it.
    # The user then gets an error, instead of silently using a local SQLite file that no worker reads.
    except PermissionError:
        return os.access(file.with_name(TABLE), os.F_OK)
    except OSError:
        return False
