"""Kill workers while they write orders through SQLAlchemy, with and without the task option `atomic`.

The shop's database is a SQLite file, and then also MariaDB if that is installed. The jobs are in a separate store.
"""

from __future__ import annotations

import os
import subprocess
import sys
from argparse import ArgumentParser
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

from examples.mariadb import is_installed, mariadb_server, new_database
from examples.retry import migrate

MIN_ROUNDS = 10
"""With fewer rounds, the control might by chance have no duplicate."""
ROW = "{:<10}{:<9}{:>9}{:>9}{:>9}{:>12}{:>7}"


def main() -> int:
    """Run the trials. Exit with status 0 only if atomic tasks write each row once, and the controls do not."""
    parser = ArgumentParser(prog="python -m examples.orders.orm", description=__doc__)
    parser.add_argument("--url", help="store URL, such as an empty PostgreSQL database (default: a new SQLite file)")
    parser.add_argument("--times", type=int, default=100, help="total number of rounds, for four trials (default: 100)")
    args = parser.parse_args()
    rounds = max(MIN_ROUNDS, args.times // 4)
    folder = Path(mkdtemp(prefix="orders-"))
    os.environ["RELET_URL"] = args.url or f"sqlite:///{folder}/jobs.db"
    migrate()
    print(f"Running {rounds} rounds for each trial through SQLAlchemy, with a separate store. Output: {folder}")
    print(ROW.format("database", "tasks", "kill -9", "frozen", "orders", "duplicated", "lost"), flush=True)
    verdicts = [
        _run_trial("SQLite", f"sqlite:///{folder}/{name}.db", rounds, folder, is_control=name == "control")
        for name in ("atomic", "control")
    ]
    if not is_installed():
        print("MariaDB is not installed, so its trials are left out.")
        return 0 if all(verdicts) else 1
    with ExitStack() as stack:
        server = stack.enter_context(mariadb_server(folder))
        for is_control in (False, True):
            url = stack.enter_context(new_database(server)).replace("mysql:", "mysql+pymysql:")
            verdicts.append(_run_trial("MariaDB", url, rounds, folder, is_control=is_control))
    return 0 if all(verdicts) else 1


def _run_trial(label: str, database_url: str, rounds: int, folder: Path, *, is_control: bool) -> bool:
    """Run one trial in a process of its own, print its counts, and return whether they are as expected."""
    variables = os.environ | {"ORDERS_DATABASE": database_url} | ({"ORDERS_CONTROL": "1"} if is_control else {})
    command = [sys.executable, "-m", "examples.orders.orm.trial", str(rounds), str(folder)]
    counts = subprocess.run(command, env=variables, check=True, stdout=subprocess.PIPE, text=True).stdout.split()
    print(ROW.format(label, "control" if is_control else "atomic", *counts), flush=True)
    duplicated, lost = map(int, counts[-2:])
    return not lost and bool(duplicated) == is_control


if __name__ == "__main__":
    sys.exit(main())
