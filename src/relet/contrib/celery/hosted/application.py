"""Turn an application with any `Celery` class into one whose broker is Relet."""

from __future__ import annotations

from typing import Any, cast

from relet.app import App
from relet.contrib.celery.application import Celery, OwnWorkers
from relet.contrib.celery.atomic import TaskRegistry
from relet.contrib.celery.control import HostedControl
from relet.contrib.celery.hosted.adapter import HostedAdapter
from relet.contrib.celery.hosted.transport import connect
from relet.contrib.celery.unsupported import RELET_STEP
from relet.introspection.celery import add_base, control_being_created, kombu, redirect_connections, task_registry
from relet.runtime.forksafe import cached_property
from relet.settings.kinds import UrlObject


def switch_over(app: Any) -> None:
    """Make Relet the broker of an application, which may already have tasks."""
    store = app.relet_adapter.bridge.store if hasattr(app, "relet_adapter") else None
    declared_class = app.__class__
    add_base(app, HostedCelery)
    app.join_relet(store, declared_class)
    if not isinstance(tasks := task_registry(app), TaskRegistry):
        add_base(tasks, TaskRegistry)
        for name, task in tasks.copy().items():
            tasks[name] = task
    # Celery creates its loader when it first reads a setting, which may be in `app.control`.
    if (control := control_being_created(app)) is not None:
        add_base(control, HostedControl)


class HostedCelery(Celery):
    """The class that `Loader` gives to an application. Its connections for reading lead to Relet too."""

    def join_relet(self, store: App | str | UrlObject | None, declared_class: type) -> None:
        """Take the place of the constructor, which has run before the application had this class."""
        self._declared_class = declared_class
        self._relet_adapter = HostedAdapter(self, store)
        self._own_workers = OwnWorkers(self)
        cast("Any", self).steps["consumer"].add(RELET_STEP)

    @property
    def has_test_worker(self) -> bool:
        """Whether a test runs a worker through `celery.contrib.testing`. That worker uses `broker_url`."""
        return self._own_workers.is_testing

    @cached_property
    def control(self) -> Any:  # pyright: ignore[reportIncompatibleVariableOverride]  Celery has no type hints
        control = cast("Any", super()).control
        add_base(control, HostedControl)
        return control

    @cached_property
    def amqp(self) -> Any:  # pyright: ignore[reportIncompatibleVariableOverride]  Celery has no type hints
        """Celery's `amqp`. It also redirects the connection whose request has made Celery create its loader."""
        amqp = cast("Any", super()).amqp
        redirect_connections(amqp, self._connect)
        return amqp

    def _connect(self, url: str | None, *args: Any, **options: Any) -> Any:
        if self._leads_to_relet(url):
            return connect(self._relet_adapter.bridge, options)
        return kombu.Connection(url, *args, **options)

    def _leads_to_relet(self, url: str | None) -> bool:
        conf = cast("Any", self).conf
        return not self.has_test_worker and (not url or url in (conf.broker_write_url, conf.broker_read_url))

    def connection_for_write(self, url: str | None = None, **kwargs: Any) -> Any:
        if self._leads_to_relet(url):
            return connect(self._relet_adapter.bridge, kwargs)
        return super().connection_for_write(url, **kwargs)

    def connection_for_read(self, url: str | None = None, **kwargs: Any) -> Any:
        if self._leads_to_relet(url):
            return connect(self._relet_adapter.bridge, kwargs)
        return cast("Any", super()).connection_for_read(url, **kwargs)

    def __reduce__(self) -> Any:
        """Pickle the application under its declared class, which a spawned child can import."""
        rebuild, (_, *arguments) = cast("Any", super()).__reduce__()
        return rebuild, (self._declared_class, *arguments)
