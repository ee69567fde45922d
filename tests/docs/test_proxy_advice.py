"""Every page and deploy file that shows a proxy in front of the web server tells the reader to use `--auth on`."""

import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, pages

PROXY = re.compile(
    r"\b(?:(?<!no )(?<!RDS )prox(?:y|ies)|proxy_pass|nginx|caddy|traefik|ingress|tunnel|load balancer)\b", re.IGNORECASE
)
AUTH_ON = re.compile(r'--auth on\b|--auth"?, ?"on"')
WEB_COMMAND = re.compile(r'\["?web"?,.*|"relet web --.*')

DEPLOY_FILES = sorted(path for path in (ROOT / "deploy").rglob("*") if path.suffix in (".yaml", ".yml", ".toml"))


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_every_page_that_mentions_a_reverse_proxy_recommends_turning_authentication_on() -> None:
    # The reference is generated from docstrings, which also describe mounted dashboards. Those have no flags.
    texts = {name_of(page): page.read_text("utf-8") for page in pages() if page.parent.name != "reference"}
    del texts["docs/how-to/streaming.md"]  # Its proxy stands before the user's own application.
    del texts["docs/how-to/alerts.md"]  # Its proxy carries outgoing requests.
    with_proxy = [name for name, text in texts.items() if PROXY.search(text)]
    assert "docs/how-to/dashboard.md" in with_proxy
    assert [name for name in with_proxy if not AUTH_ON.search(texts[name])] == []


def test_alerts_guide_says_that_an_outgoing_proxy_has_to_refuse_private_addresses() -> None:
    assert "Configure the proxy to refuse private addresses" in (ROOT / "docs/how-to/alerts.md").read_text("utf-8")


@pytest.mark.parametrize("path", DEPLOY_FILES, ids=name_of)
def test_sample_deployment_files_enable_authentication_for_the_web_server(path: Path) -> None:
    text = path.read_text("utf-8")
    assert [command for command in WEB_COMMAND.findall(text) if not AUTH_ON.search(command)] == []
    if PROXY.search(text) or "FORWARDED_ALLOW_IPS" in text:
        assert AUTH_ON.search(text)
