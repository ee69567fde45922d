"""Keeps a small store of a release, for the test that later versions open it whole: `python -m tests.upgrade.keep COMMIT`.

Run it once for each release, after adding its commit to `RELEASES`. The files go to `tests/upgrade/stores`.
"""

import gzip
import io
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import apsw
from apsw.shell import Shell

from tests.support.postgres import PostgresServer
from tests.upgrade.sources import FIRST_WITH_RECEIPTS, RELEASES, dump_name, extract

HERE = Path(__file__).parent


def main(commit: str) -> None:
    with TemporaryDirectory() as name, PostgresServer.launch() as server:
        folder = Path(name)
        source = extract(commit, folder)
        assert source is not None, f"there is no commit {commit} here"
        version = max(int(step.name[:4]) for step in source.glob("relet/store/*/[0-9]*.sql"))
        assert RELEASES.get(commit) == version, f"first add {commit} to RELEASES, with the schema {version}"
        urls = {"sqlite": f"sqlite:///{folder}/shop.db", "postgres": server.url(server.create_database())}
        for engine, url in urls.items():
            if engine == "postgres":
                _run(source, url, folder, "-m", "relet", "migrate")
            printed = _run(source, url, folder, str(HERE / "fill.py"))
            text = _sqlite_text(folder / "shop.db") if engine == "sqlite" else _postgres_text(server, url)
            _keep(HERE / "stores" / f"{dump_name(commit)}.{engine}.sql.gz", printed, text, folder)
        if version >= FIRST_WITH_RECEIPTS:
            printed = _run(source, f"sqlite:///{folder}/jobs.db", folder, str(HERE / "bank.py"))
            for database in ("bank", "jobs"):
                text = _sqlite_text(folder / f"{database}.db")
                _keep(HERE / "stores" / "bank" / f"{dump_name(commit)}.{database}.sql.gz", printed, text, folder)


def _run(source: Path, url: str, folder: Path, *arguments: str) -> str:
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(source), "RELET_URL": url, "RELET_LOCK_DIR": str(folder)}
    return subprocess.check_output([sys.executable, *arguments], cwd=folder, env=env, text=True).strip()


def _keep(file: Path, printed: str, text: str, folder: Path) -> None:
    """Save a dump without the paths of this machine. Its first line is a comment with what the program printed."""
    text = text.replace(str(HERE.parents[1]), "/project").replace(str(folder), "/data")
    file.write_bytes(gzip.compress(f"-- {printed}\n{text}".encode(), mtime=0))
    print(file, file.stat().st_size)


def _sqlite_text(file: Path) -> str:
    with closing(apsw.Connection(str(file))) as connection:
        out = io.StringIO()
        Shell(stdout=out, db=connection).process_command(".dump")
        return out.getvalue()


def _postgres_text(server: PostgresServer, url: str) -> str:
    # The dump stands for a store that is upgraded in place, so it must not be recognized as a copy.
    forget_home = "update relet.origin set marker_id = null, database_id = null"
    subprocess.run([server.binaries / "psql", url, "-c", forget_home], check=True, capture_output=True)
    dump = [str(server.binaries / "pg_dump"), "--no-owner", "--inserts", "--schema=relet", url]
    text = subprocess.run(dump, check=True, capture_output=True, text=True).stdout
    # Drop the lines that only psql understands, and the settings that older servers do not know.
    return "\n".join(line for line in text.splitlines() if not line.startswith(("\\", "--", "SET transaction_timeout")))


if __name__ == "__main__":
    main(sys.argv[1])
