"""`relet backup` writes restorable backups on every database engine."""

import os
import re
import subprocess
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import psycopg
import pytest

from tests.cli.conftest import Cli, SampleStore
from tests.support.postgres import find_binaries


def restored(file: Path, request: pytest.FixtureRequest) -> str:
    """Restore a backup file and return the URL of the restored store."""
    if file.suffix == ".db":
        return f"sqlite:///{file}"
    url: str = request.getfixturevalue("pg_url")
    subprocess.run(
        [find_binaries() / "pg_restore", "--single-transaction", "--no-owner", "--no-acl", f"--dbname={url}", file],
        check=True,
    )
    return url


@pytest.mark.slow
def test_backup_contains_all_jobs(
    cli: Cli, shared_url: str, tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    if shared_url.startswith("postgresql"):
        monkeypatch.setenv("PATH", f"{find_binaries()}{os.pathsep}{os.environ['PATH']}")
    shop = SampleStore(shared_url)
    with closing(shop.store):
        jobs = {job.hex() for job in shop.add(3)}
    ran = cli("backup", str(tmp_path / "copies"), "--url", shared_url, "--json")
    assert ran.status == 0, ran.err
    file = Path(ran.json["file"])
    assert file.stat().st_mode & 0o077 == 0
    assert [path.name for path in file.parent.iterdir()] == [file.name]
    found = cli("jobs", "ls", "--url", restored(file, request), "--json").json["jobs"]
    assert {job["id"].replace("-", "") for job in found} == jobs


@pytest.mark.slow
def test_documented_database_privileges_are_enough_for_a_backup(
    cli: Cli, migrated_pg_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{find_binaries()}{os.pathsep}{os.environ['PATH']}")
    page = (Path(__file__).parents[3] / "docs/how-to/postgresql.md").read_text()
    (grants,) = re.findall(r"```sql\n(create role worker.*?)```", page, re.DOTALL)
    role = f"relet_test_{uuid4().hex[:12]}"
    url = re.sub(r"//[^@]*@", f"//{role}@", migrated_pg_url)
    with psycopg.connect(migrated_pg_url, autocommit=True) as owner:
        owner.execute(grants.replace("worker", role).encode())
        try:
            written = cli("backup", str(tmp_path / "first"), "--url", url)
            owner.execute(f"revoke select on all sequences in schema relet from {role}".encode())
            refused = cli("backup", str(tmp_path / "second"), "--url", url)
        finally:
            owner.execute(f"drop owned by {role}; drop role {role}".encode())
    assert written.status == 0, written.err
    assert refused.status == 4
    assert "grant select on all sequences" in " ".join(refused.err.split())
    assert list((tmp_path / "second").iterdir()) == []


def test_url_passwords_are_not_passed_as_pg_dump_arguments(
    cli: Cli, migrated_pg_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dump = tmp_path / "bin" / "pg_dump"
    dump.parent.mkdir()
    dump.write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/words\nexec {find_binaries()}/pg_dump "$@"\n')
    dump.chmod(0o755)
    monkeypatch.setenv("PATH", f"{dump.parent}{os.pathsep}{os.environ['PATH']}")
    url = f"{migrated_pg_url.replace('postgres@', 'postgres:hunter2@')}?sslpassword=hunter3"
    ran = cli("backup", str(tmp_path / "copies"), "--url", url)
    assert ran.status == 0, ran.err
    assert "dbname=" in (tmp_path / "words").read_text()
    assert "hunter" not in (tmp_path / "words").read_text()


def name_ending(cli: Cli, url: str) -> str:
    """Return what follows the time in the names of this store's backups."""
    return cli("backup", "sample", "--url", url, "--json").json["file"].partition("Z")[2]


def test_keep_option_deletes_only_the_oldest_backups_of_its_own_store(cli: Cli, shop: SampleStore) -> None:
    copy = cli("backup", "elsewhere", "--url", shop.url, "--json").json["file"]
    cli("migrate", "--url", "sqlite:///blog.db")
    own, *others = (name_ending(cli, url) for url in (shop.url, "sqlite:///blog.db", f"sqlite:///{copy}"))
    kept = {
        f"relet-20250102T000000Z{own}",
        "relet-of-mine.db",
        *(f"relet-20240101T000000Z{ending}" for ending in (".db", *others)),
    }
    Path("copies").mkdir()
    for name in (*kept, f"relet-20250101T000000Z{own}"):
        Path("copies", name).touch()

    written = cli("backup", "copies", "--keep", "2", "--url", shop.url, "--json").json

    assert {path.name for path in Path("copies").iterdir()} == kept | {Path(written["file"]).name}


def test_backup_is_private_while_it_is_written(cli: Cli, migrated_pg_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dump = Path("bin/pg_dump").absolute()
    dump.parent.mkdir()
    dump.write_text(f'#!/bin/sh\n{find_binaries()}/pg_dump "$@" && ls -l copies/*.part > listing\n')
    dump.chmod(0o755)
    monkeypatch.setenv("PATH", str(dump.parent), prepend=os.pathsep)

    assert cli("backup", "copies", "--url", migrated_pg_url).status == 0

    assert Path("listing").read_text().startswith("-rw-------")


def test_unwritable_folder_is_named_in_error(cli: Cli, shop: SampleStore, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    ran = cli("backup", str(tmp_path / "file"), "--url", shop.url)
    assert ran.status == 4
    assert "file cannot be written" in ran.err


@pytest.mark.parametrize(
    ("ages_in_days", "waits_in_days", "written"), [((), [7], 1), ((20, 2), [5], 0), ((20, 9), [0, 7], 1)]
)
def test_periodic_backup_is_due_one_interval_after_the_newest_backup_file(
    cli: Cli,
    shop: SampleStore,
    monkeypatch: pytest.MonkeyPatch,
    ages_in_days: tuple[int, ...],
    waits_in_days: list[int],
    written: int,
) -> None:
    day_s = 86_400
    waits: list[int] = []

    def interrupt_long_sleep(seconds: float) -> None:
        waits.append(round(seconds / day_s))
        if seconds > 0 or len(waits) > 2:
            raise KeyboardInterrupt

    ending = name_ending(cli, shop.url)
    for n, age in enumerate(ages_in_days, 1):
        file = Path(f"relet-2025010{n}T000000Z{ending}")
        file.touch()
        os.utime(file, (0, file.stat().st_mtime - age * day_s))
    monkeypatch.setattr("relet.runtime.clock.time", SimpleNamespace(**vars(time) | {"sleep": interrupt_long_sleep}))
    cli("backup", ".", "--every", "7d", "--url", shop.url)
    assert (waits, len(list(Path().glob("relet-*.db")))) == (waits_in_days, len(ages_in_days) + written)


@pytest.mark.parametrize("flag", ["--every=often", "--every=-1h", "--keep=-1"])
def test_backup_with_an_invalid_interval_or_count_writes_nothing(cli: Cli, shop: SampleStore, flag: str) -> None:
    assert cli("backup", "copies", flag, "--url", shop.url).status == 2
    assert not Path("copies").exists()
