"""Find and import the user's App.

The order is `-A`, RELET_APP, [tool.relet] in pyproject.toml, relet.toml, and finally the only App in the current
directory.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Literal, overload

import msgspec

import relet
from relet.cli.exits import CommandError, Exit
from relet.errors import ReletError
from relet.formats.suggest import nearest
from relet.formats.textsafe import describe, one_line
from relet.introspection.frames import traceback_lines
from relet.settings import Settings
from relet.store.open import is_cluster, sqlite_file, store_location
from relet.work.system.app_import import import_app_module

if TYPE_CHECKING:
    from relet.app import App

PACKAGE = Path(relet.__file__).parent
DEFAULT_MODULES = ("app", "tasks", "main")
"""The modules in the current directory that are searched for an App first, before each package's `tasks` module."""


class FoundApp(msgspec.Struct, frozen=True):
    """An App with its import path (`module:attribute`) and the rule by which it was found."""

    app: App
    import_path: str
    rule: str


@overload
def find_app(settings: Settings, *, required: Literal[True] = True) -> FoundApp: ...
@overload
def find_app(settings: Settings, *, required: bool) -> FoundApp | None: ...
def find_app(settings: Settings, *, required: bool = True) -> FoundApp | None:
    """Return the App that the settings name. If they name none, look for a single App in modules such as `tasks.py`.

    The current directory is added to `sys.path`.

    Raises CommandError if the App cannot be loaded, or if its code and the settings name different databases. With
    `required`, it is also raised if no App or several Apps are found.
    """
    cwd = os.fspath(Path.cwd())
    if cwd not in sys.path:
        sys.path.insert(0, cwd)
    if settings.app:
        return _require_same_store(
            _with_adapted_tasks(*_load_named_app(settings.app), settings.source("app")), settings
        )
    candidates = _detect_apps()
    if len(candidates) == 1:
        return _require_same_store(_with_adapted_tasks(*candidates[0], "the only App here"), settings)
    if required:
        raise _ambiguous_app_error(candidates) if candidates else _no_app_error()
    return None


def _with_adapted_tasks(app: App, import_path: str, rule: str) -> FoundApp:
    """Record where the App was found, and declare the tasks of another library in it, if it has an adapter."""
    from relet.app.adapter import AppLocation, load_adapter

    location = AppLocation(*import_path.split(":"))
    app._hooks.app_module = location.module
    try:
        load_adapter(getattr(sys.modules[location.module], location.attribute), location)
    except ReletError:
        raise
    except Exception as error:
        raise CommandError(
            Exit.USAGE,
            f"the tasks of {import_path} cannot be imported: {describe(error, 500)}",
            f"Raised at {_error_location(error)}.",
            "Next: correct that error, and repeat the command.",
        ) from error
    return FoundApp(app, import_path, rule)


def _require_same_store(found: FoundApp, settings: Settings) -> FoundApp:
    """Check that the App's code and the settings name the same database, and return `found`. Raises CommandError.

    With two different URLs, a worker would use the one in the code. But commands that do not load the code, such as
    `relet status`, would use the other.
    """
    source = settings.source("url")
    app_settings = found.app.settings
    if (
        source == "default"
        or source.startswith("flag")
        or _store_identity(app_settings.url) == _store_identity(settings.url)
    ):
        return found
    raise CommandError(
        Exit.USAGE,
        f"two stores are named: {app_settings.shown_url} in the code of {found.import_path}, "
        f"and {settings.shown_url} by {source}",
        "Different commands would use different stores. Nothing was done.",
        f"Next: write App() without a URL in the code, or remove the URL from {source}.",
    )


def _store_identity(url: str) -> str | Path:
    if is_cluster(url):
        return store_location(url)
    file = sqlite_file(url)
    return url if file is None else file.absolute()


def _load_named_app(name: str) -> tuple[App, str]:
    module_name, _, attribute = name.partition(":")
    module_name = module_name.removesuffix(".py").replace("/", ".").strip(".")
    try:
        module = _import_user_module(module_name, name)
    except CommandError as error:
        parent, _, last = module_name.rpartition(".")  # As in `shop.celery.app`, the last part may be an attribute.
        if attribute or error.status != Exit.NOT_FOUND or not hasattr(sys.modules.get(parent), last):
            raise
        return _load_named_app(f"{parent}:{last}")
    apps = _apps_in(module)
    if attribute:
        return _get_app_attribute(module, attribute, apps), f"{module_name}:{attribute}"
    if len(apps) == 1:
        return next(iter(apps.values())), f"{module_name}:{next(iter(apps))}"
    if apps:
        raise _ambiguous_app_error([(app, f"{module_name}:{app_name}") for app_name, app in apps.items()])
    if hasattr(module, "__path__") and find_spec(f"{module_name}.celery"):  # `celery -A` looks there too.
        return _load_named_app(f"{module_name}.celery")
    _refuse_plain_celery(vars(module).values())
    raise CommandError(
        Exit.NOT_FOUND,
        f"module {module_name} contains no App",
        f"It was imported from {getattr(module, '__file__', '?')}.",
        "Next: write `app = App()` in it, or name the right one: -A module:attribute",
    )


def _app_of(value: object) -> App | None:
    """Return the value if it is an App, or its App if it is another library's application with an adapter."""
    from relet.app import App
    from relet.app.adapter import adapter_of

    if adapter := adapter_of(value):
        return adapter.get_app()
    # `isinstance` would evaluate a `shared_task`, which finalizes its Celery app before all tasks are imported.
    is_celery_proxy = issubclass(type(value), getattr(sys.modules.get("celery.local"), "Proxy", ()))
    return value if not is_celery_proxy and isinstance(value, App) else None


def _refuse_plain_celery(values: Iterable[object]) -> None:
    from relet.app.adapter import is_celery_app

    if (kind := next((type(value) for value in values if is_celery_app(value)), None)) is None:
        return
    change = "change its import to `from relet.contrib.celery import Celery`"
    if kind.__module__ != "celery.app.base":  # Replacing a subclass would silently drop its behaviour.
        change = f"create it from `class App({kind.__name__}, relet.contrib.celery.Celery)`"
    raise CommandError(
        Exit.NOT_FOUND,
        "this Celery app sends its tasks to a broker, not to Relet",
        "Next: set CELERY_LOADER=relet.contrib.celery:Loader and RELET_URL in all its processes.",
        f"If you would rather change the code, or it passes loader=, {change}.",
    )


def _get_app_attribute(module: ModuleType, attribute: str, apps: dict[str, App]) -> App:
    value = getattr(module, attribute, None)
    if (app := _app_of(value)) is not None:
        return app
    _refuse_plain_celery([value])
    kind = f"is a {type(value).__name__}, not an App" if hasattr(module, attribute) else "does not exist"
    hint = nearest(attribute, apps)
    advice = f"Did you mean {module.__name__}:{hint}?" if hint else f"Apps in it: {', '.join(apps) or 'none'}."
    raise CommandError(Exit.NOT_FOUND, f"{module.__name__}:{attribute} {kind}", advice)


def _detect_apps() -> list[tuple[App, str]]:
    """Return every App in the default modules. An App that several modules import is listed once."""
    apps: dict[int, tuple[App, str]] = {}
    for module_name in _default_modules():
        for attribute, app in _apps_in(_import_user_module(module_name, module_name)).items():
            apps.setdefault(id(app), (app, f"{module_name}:{attribute}"))
    return list(apps.values())


def _default_modules() -> list[str]:
    cwd = Path.cwd()
    modules = [
        name for name in DEFAULT_MODULES if (cwd / f"{name}.py").is_file() and _mentions_relet(cwd / f"{name}.py")
    ]
    packages = sorted(path.parent for path in cwd.glob("*/tasks.py") if (path.parent / "__init__.py").is_file())
    return modules + [f"{package.name}.tasks" for package in packages if _mentions_relet(package / "tasks.py")]


def _mentions_relet(file: Path) -> bool:
    """Return whether the file contains "relet". This keeps the search from importing an unrelated program."""
    return b"relet" in file.read_bytes()


def _apps_in(module: ModuleType) -> dict[str, App]:
    named = [(name, app) for name, value in [*vars(module).items()] if (app := _app_of(value)) is not None]
    unique = {id(app): (name, app) for name, app in reversed(named)}
    return dict(unique.values())


def _import_user_module(module_name: str, requested: str) -> ModuleType:
    try:
        if module_name and find_spec(module_name) is not None:
            return import_app_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not (module_name + ".").startswith(f"{error.name}."):
            raise _import_error(module_name, error) from error
    except BaseException as error:  # User code may raise anything, including SystemExit.
        if isinstance(error, KeyboardInterrupt):
            raise
        raise _import_error(module_name, error) from error
    raise CommandError(
        Exit.NOT_FOUND,
        f"there is no module {module_name!r} (specified as {one_line(requested)!r})",
        f"Searched {Path.cwd()} and Python's path.",
        "Next: go to the directory that contains it, or name it: relet … -A package.module:app",
    )


def _import_error(module_name: str, error: BaseException) -> CommandError:
    return CommandError(
        Exit.USAGE,
        f"module {module_name} cannot be imported: {describe(error, 500)}",
        f"Raised at {_error_location(error)}.",
        f"Next: python -c 'import {module_name}' shows the full traceback.",
    )


def _error_location(error: BaseException) -> str:
    """Return "file:line" for the last frame of user code in the traceback.

    An invalid task option is thus reported where the user wrote it, not where Relet detected it.
    """
    if isinstance(error, SyntaxError) and error.filename:
        return f"{error.filename}:{error.lineno}"
    frames = traceback_lines(error)
    user_frames = [frame_location for frame_location in frames if not _is_internal_file(frame_location[0])] or frames
    return f"{user_frames[-1][0]}:{user_frames[-1][1]}" if user_frames else "an unknown location"


def _is_internal_file(file: str) -> bool:
    return file.startswith("<frozen ") or Path(file).is_relative_to(PACKAGE)


def _ambiguous_app_error(candidates: list[tuple[App, str]]) -> CommandError:
    paths = [path for _, path in candidates]
    return CommandError(
        Exit.USAGE, f"there are {len(paths)} Apps here: {', '.join(paths)}", "", f"Next: name one: -A {paths[0]}"
    )


def _no_app_error() -> CommandError:
    return CommandError(
        Exit.NOT_FOUND,
        "no App was named, and none was found here",
        "Searched app.py, tasks.py, main.py and <package>/tasks.py of this directory; RELET_APP is not set.",
        'Next: with "relet.contrib.django" in INSTALLED_APPS, run: python manage.py relet COMMAND'
        if Path("manage.py").is_file()
        else "Next: create an App with relet init, or specify yours with -A module:app",
    )
