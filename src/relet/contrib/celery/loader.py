"""The loader that puts Relet behind an unchanged Celery application.

gevent and eventlet make Celery import this module while they patch the process. So it imports the rest only on demand.
"""

from __future__ import annotations

from typing import Any, cast

from celery.loaders.app import AppLoader  # pyright: ignore[reportMissingTypeStubs]  Celery has no type hints

from relet.introspection.frames import is_called_from


class Loader(AppLoader):
    """Makes Relet the broker of a Celery application, which keeps its own worker, Beat and commands.

    Name it in the environment of every process: `CELERY_LOADER=relet.contrib.celery:Loader`. `RELET_URL` names the store.
    """

    def __init__(self, app: Any, **options: Any) -> None:
        cast("Any", super()).__init__(app, **options)
        # The search for locks to patch makes Celery create a placeholder, which the real application then replaces.
        if app.main == "default" and is_called_from("gevent.monkey", "eventlet.patcher"):
            return
        from relet.contrib.celery.application import BACKENDS
        from relet.contrib.celery.hosted.application import switch_over

        self.override_backends = {**BACKENDS, **cast("Any", self).override_backends}
        switch_over(app)

    def init_worker_process(self) -> None:
        """Set up a child process of the prefork pool."""
        cast("Any", self).app.relet_adapter.bridge.prepare_child()
        cast("Any", super()).init_worker_process()
