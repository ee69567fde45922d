"""Let the Celery objects of a process share one Relet app, and with it the connections to their store.

Some programs, such as Airflow's scheduler, create an object for each task that they send.
"""

from __future__ import annotations

from weakref import WeakKeyDictionary, WeakSet

from relet.app import App
from relet.app.under_test import is_test_running
from relet.introspection.test_runners import is_unittest_on_stack
from relet.runtime.forksafe import ProcessLock

_APPS: WeakKeyDictionary[object, App] = WeakKeyDictionary()
"""The app of each user. An app closes its connections when its last user is gone."""
_CLOSED: WeakSet[object] = WeakSet()
_LOCK = ProcessLock()


def share_app(user: object, new: App) -> App:
    """Return an app of this process that has the same settings as `new`, or else `new` itself."""
    if is_test_running() or is_unittest_on_stack() or ":memory:" in new.url:  # Each such app has a store of its own.
        return new
    wanted = _configuration(new)
    with _LOCK.here():
        return _APPS.setdefault(user, next((app for app in _APPS.values() if _configuration(app) == wanted), new))


def stop_sharing(user: object) -> bool:
    """Forget a user. Return True if its app has no other user, so that it may keep that app for itself."""
    with _LOCK.here():
        app = _APPS.pop(user, None)
        return all(other is not app for other in _APPS.values())


def note_close(user: object) -> bool:
    """Record that a user was closed. Return True if no open user shares its app."""
    with _LOCK.here():
        _CLOSED.add(user)
        app = _APPS.get(user)
        return all(other in _CLOSED for other, shared in _APPS.items() if shared is app)


def share_in_child(user: object, app: App) -> None:
    """In a child process, offer the worker's app to later users, and let every app give up its idle connection."""
    with _LOCK.here():
        _APPS[user] = app
        for each in set(_APPS.values()):
            each._shared_store.close_when_idle()


def _configuration(app: App) -> object:
    values = {name: given.value for name, given in app.settings.given.items()}
    return values, app._folder
