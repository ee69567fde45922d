"""Relet refuses a release of Celery or psycopg that it was not tested with, also if no extra has installed it."""

import sys
import tomllib

import pytest

from relet.introspection.versions import TESTED_VERSIONS
from tests.docs.pages import ROOT
from tests.support import warm

USES = {
    "psycopg": "relet.App('postgresql://localhost:1/shop').open()",
    "celery": "from relet.contrib.celery import Celery",
}


@pytest.mark.parametrize(("library", "extra"), [("celery", "celery"), ("psycopg", "postgres-libpq")])
def test_tested_versions_are_those_of_the_extras(library, extra):
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    assert extras[extra] == ["{}>={},<{}".format(library, *TESTED_VERSIONS[library])]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "version", "advice"),
    [
        ("psycopg", "3.1.18", "Install a tested one: pip install 'psycopg>=3.2.1,<3.4'"),
        ("psycopg", "3.4.0.dev1", "Upgrade Relet, or install a tested one"),
        ("celery", "5.3.6", "Install a tested one: pip install 'celery>=5.4,<5.8'"),
        ("celery", "5.10.0", "Upgrade Relet, or install a tested one"),
    ],
)
def test_untested_version_is_refused_at_its_first_use(tmp_path, library, version, advice):
    program = f"import {library}, relet; {library}.__version__ = {version!r}; {USES[library]}"

    done = warm.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert f"was not tested with the installed version {version}. {advice}" in done.stderr
