"""A SQLite database replicated on three nodes through a log in etcd."""

import apsw

from relet.errors import SettingsError
from relet.runtime.platform.processes import refusal

# The platform and the apsw version are checked here, because every use of a cluster imports this package first.
if _refusal := refusal("The cluster", "use a sqlite:/// or postgresql:// store"):
    raise SettingsError(_refusal)
if tuple(map(int, apsw.apsw_version().split(".")[:2])) < (3, 55):
    raise SettingsError(
        f"A cluster needs apsw 3.55 or newer, because {apsw.apsw_version()} cannot replicate every change. "
        "Upgrade it with: pip install 'relet[cluster]'"
    )
