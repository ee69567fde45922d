"""Determine which store a command acts on. The user's code is imported only for `-A`, or to find the store."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Generator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.settings import Settings
from relet.settings.real_store import refuse_inherited_store
from relet.store.node_status import stale_read_reason
from relet.store.open import open_store, sqlite_file, working_folder
from relet.store.port.store import Store

if TYPE_CHECKING:
    from relet.app import App


@contextmanager
def open_target_store(settings: Settings, out: Output, *, create: bool = False) -> Generator[Store]:
    """Open the database that the settings name, and close it when the block ends.

    A SQLite file is created or migrated only if `create` is true. Otherwise a mistyped path would look like an empty
    database, and a look at the store with a new release would upgrade it.
    """
    refuse_inherited_store(settings, working_folder())
    if not create:
        _refuse_missing_file(settings)
    with closing(open_store(settings.url, keys=settings.keys, migrates=create)) as store:
        if stale := stale_read_reason(settings.url):
            out.info(f"warning: this replica may be out of date: {stale}")
        yield store


def resolve_settings(args: Namespace, out: Output) -> Settings:
    """Load the settings for a command that can run without importing the user's App.

    They come from flags, environment variables and files. The App's settings are used instead if `-A` names it, or if
    nothing else names a database.
    """
    return resolve_settings_and_app(args, out)[0]


def resolve_settings_and_app(args: Namespace, out: Output) -> tuple[Settings, App | None]:
    """Return what `resolve_settings` does, and the App if it was imported for that."""
    settings = Settings.load({"url": args.url, "app": args.app})
    if store_is_configured(args, settings):
        return settings, None
    from relet.cli.lookup import find_app

    try:
        found = find_app(settings, required=args.app is not None)
    except CommandError:
        if args.url is None:
            raise
        # A URL is enough for these commands, and an operator needs them most while the code is broken.
        out.info(f"the App {args.app} could not be loaded, so its settings and tasks are not used")
        return settings, None
    if found is None:
        return settings, None
    settings = found.app.settings.override({"url": args.url, "app": args.app})
    origin = "with" if args.url else "from"
    out.info(f"store {settings.whole_url}, {origin} the App in {found.import_path} ({found.rule})")
    return settings, found.app


def store_is_configured(args: Namespace, settings: Settings) -> bool:
    """Whether the settings are known without importing the App."""
    return args.app is None and settings.source("url") != "default"


def load_app_or_empty(args: Namespace, out: Output) -> App:
    """Return the user's App if there is one, or else an App without tasks that uses the configured store."""
    from relet.app import App
    from relet.cli.lookup import find_app

    settings = Settings.load({"url": args.url, "app": args.app})
    found = find_app(settings, required=args.app is not None)
    if found is None:
        app = App(settings=settings)
        _refuse_missing_file(settings)
    else:
        app = found.app
        out.info(f"app {found.import_path} ({found.rule})")
        if settings.source("url") != "default" or args.url is not None:
            app.settings = app.settings.override({"url": settings.url})
    out.info(f"store {app.settings.whole_url}")
    return app


def _refuse_missing_file(settings: Settings) -> None:
    file = sqlite_file(settings.url)
    if file is None or file.exists():
        return
    raise CommandError(
        Exit.UNREACHABLE,
        f"there is no store at {settings.shown_url}",
        f"The file {file} does not exist; the URL came from: {settings.source('url')}.",
        f"Next: {_missing_store_advice(settings)}",
    )


def _missing_store_advice(settings: Settings) -> str:
    if settings.source("url") == "default":
        return (
            "specify your App with -A module, or the store with --url sqlite:///path.db or RELET_URL. "
            "To start a new project, run relet init."
        )
    return (
        "create it with relet worker, relet enqueue or relet migrate. "
        "To use another store, give --url sqlite:///path.db or set RELET_URL."
    )


def warn_about_sqlite_library(settings: Settings, out: Output) -> None:
    """Print a warning if the installed SQLite library has a bug that can corrupt files."""
    from relet.operations.doctor.host import check_sqlite_library

    for finding in check_sqlite_library(settings):
        if finding.level == "bad":
            out.info(f"warning: {finding.found}; {finding.next}")
