"""A SQLite database replicated on three nodes through a log in etcd."""

from relet.errors import SettingsError
from relet.runtime.platform.processes import refusal

# Every use of a cluster URL imports this package first, so this one check covers all of them.
if _refusal := refusal("The cluster", "use a sqlite:/// or postgresql:// store"):
    raise SettingsError(_refusal)
