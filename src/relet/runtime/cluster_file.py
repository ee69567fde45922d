"""Recognize Relet's `cluster.toml` file in a project.

This file tells Relet which cluster to use as its store, so a machine needs no other configuration than a copy of it.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

FILE = "cluster.toml"
TABLE = "relet-cluster"
"""The name of the TOML table that identifies a `cluster.toml` file as Relet's, and not another program's.

The folder next to that file, in which the cluster's nodes keep their data, has the same name.
"""


def is_ours(file: Path) -> bool:
    """Return whether this `cluster.toml` file belongs to Relet.

    An empty file counts as Relet's too, because it is probably the result of a failed copy.
    """
    try:
        raw = file.read_bytes()
        return TABLE in raw.decode(json.detect_encoding(raw), "replace") or not raw.strip(b"\0 \t\r\n")
    # Assume that an unreadable file is Relet's if a cluster data folder is next to it.
    # The user then gets an error, instead of a silent fallback to a SQLite file that no worker reads.
    except PermissionError:
        return os.access(file.with_name(TABLE), os.F_OK)
    except OSError:
        return False
