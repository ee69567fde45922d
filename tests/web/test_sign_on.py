"""Test `--root-path` and single sign-on in this process."""

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import Refused, UsageError
from relet.web.proxy import ProxyMiddleware, parse_root_path, parse_sign_on
from relet.web.serve import server_options
from relet.web.site import make_site
from tests.web.test_behind_proxy import PAGES, WHOAMI

PROXY = "10.1.0.7"
USER = "x-forwarded-user"
GROUPS = "x-forwarded-groups"
ANN = {USER: "ann", GROUPS: "staff, ops"}
ID_TOKEN = {"authorization": "Bearer eyJhbGciOiJSUzI1NiJ9.e30.c2ln"}


def client_of(app: App, peer: str = PROXY, root_path: str = "", *roles: str) -> TestClient:
    sign_on = parse_sign_on(["10.1.0.0/24"], ["staff=viewer", "ops=operator", *roles], USER, GROUPS)
    assert sign_on is not None
    site = make_site(app, identify=sign_on.identify)
    return TestClient(ProxyMiddleware(site.asgi, site.routes, root_path), client=(peer, 4711), follow_redirects=False)


def test_single_sign_on_user_gets_the_highest_role_of_their_groups(app: App):
    with client_of(app) as client:
        assert client.get(WHOAMI, headers=ANN).json() == {"name": "ann", "role": "operator", "scopes": ["*"]}
        assert (
            client.get(WHOAMI, headers={USER.encode(): "Zoë".encode(), GROUPS.encode(): b"staff"}).json()["name"]
            == "Zoë"
        )
        assert client.get(WHOAMI, headers={GROUPS: "ops"}).status_code == 401
        assert client.get(WHOAMI, headers=[(USER, "eve"), *ANN.items()]).status_code == 403
        refused = client.get(PAGES, headers={USER: "bob", GROUPS: "sales"})
        assert (refused.status_code, refused.headers["content-type"][:9]) == (403, "text/html")
        assert "none of your groups has a role" in refused.text
        for groups, listed in {
            "": "no group.",
            "/ops,hr": "'/ops', 'hr'.",
            ",".join(map(str, range(32))): "2 more.",
        }.items():
            assert listed in client.get(WHOAMI, headers={USER: "bob", GROUPS: groups}).json()["detail"]
    with client_of(app, PROXY, "", "*=viewer") as client:
        assert client.get(WHOAMI, headers={USER: "bob"}).json()["role"] == "viewer"


def test_proxy_is_trusted_by_its_connection_address_and_never_by_a_forwarded_for_header(
    app: App, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "*")
    with client_of(app, "10.2.0.9") as stranger, client_of(app) as proxy:
        assert stranger.get(WHOAMI, headers={**ANN, "x-forwarded-for": PROXY}).status_code == 401
        assert proxy.get(WHOAMI, headers={**ANN, "x-forwarded-for": "10.2.0.9"}).status_code == 200


def test_relet_api_token_overrides_single_sign_on_but_other_bearer_tokens_do_not(app: App):
    with client_of(app) as client:
        assert client.get(WHOAMI, headers=ANN | ID_TOKEN).json()["name"] == "ann"
        assert client.get(WHOAMI, headers=ID_TOKEN).status_code == 401
        assert client.post("/api/v1/queues/email/pause", headers=ANN | ID_TOKEN).status_code == 403, "no CSRF token"
        own = f"Bearer {app.tokens.add('ci').token}"
        assert client.get(WHOAMI, headers={**ANN, "authorization": own}).json()["name"] == "ci"
        assert client.get(WHOAMI, headers={**ANN, "authorization": own + "x"}).status_code == 401


@pytest.mark.parametrize("root", ["/tools/relet", "/admin", "/api"])
def test_site_under_a_url_prefix_works_whether_or_not_the_proxy_strips_the_prefix(app: App, root: str):
    with client_of(app, PROXY, root) as client:
        for prefix in (root, ""):
            assert client.get(prefix + WHOAMI, headers=ANN).status_code == 200
            assert client.get(prefix + "/livez").status_code == 200
            assert client.get(prefix or "/", headers=ANN).headers["location"] == root + PAGES
            assert client.get(prefix + PAGES).headers["location"] == f"{root}/sign-in?to={PAGES}"


@pytest.mark.parametrize(
    ("proxies", "roles", "complaint"),
    [
        ([], ["ops=admin"], "needs both"),
        ([PROXY], [], "needs both"),
        (["0.0.0.0/0"], ["ops=admin"], "every address"),
        (["proxy"], ["ops=admin"], "not a network"),
        ([PROXY], ["ops"], "one group"),
        ([PROXY], ["ops=root"], "not one of viewer"),
    ],
)
def test_invalid_single_sign_on_flags_are_refused(proxies: list[str], roles: list[str], complaint: str):
    with pytest.raises(UsageError, match=complaint):
        parse_sign_on(proxies, roles, USER, GROUPS)


def test_single_sign_on_cannot_be_combined_with_disabled_authentication():
    with pytest.raises(Refused):
        server_options("127.0.0.1", 0, "off", sign_on=parse_sign_on([PROXY], ["ops=admin"], USER, GROUPS))


def test_root_path_option_is_normalized_and_invalid_values_are_refused():
    assert [parse_root_path(text) for text in ("relet/", "/", "/a/b")] == ["/relet", "", "/a/b"]
    for text in ("https://tools.example/relet", "/a/../b", "/a b"):
        with pytest.raises(UsageError):
            parse_root_path(text)


def test_overlong_or_unprintable_user_name_is_refused(app: App):
    with client_of(app) as client:
        for name in ("a" * 1000, "ann\tbob"):
            assert client.get(WHOAMI, headers={**ANN, USER: name}).status_code == 403


@pytest.mark.parametrize(
    ("role", "header", "message"), [("ops,dev=admin", USER, "one group"), ("ops=admin", "X-User:", "not a header name")]
)
def test_single_sign_on_setup_rejects_a_malformed_group_or_header_name(role: str, header: str, message: str):
    with pytest.raises(UsageError, match=message):
        parse_sign_on([PROXY], [role], header, GROUPS)
