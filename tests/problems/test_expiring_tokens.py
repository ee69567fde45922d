"""A token that a program still uses is reported before it expires."""

from relet.operations.tokens import hash_of, make_token
from relet.records.record import safe_text
from relet.web.visitor import Role
from tests.problems.incidents import Shop
from tests.support.units import DAY, HOUR


def new_token(shop: Shop, name: str, lasts_us: int | None):
    """Create a token, and return a function that uses it."""
    token = make_token(shop.store, name, Role.VIEWER, "ann", lasts_us=lasts_us)
    return lambda: shop.store.find_token(hash_of(token.text))


def reported(shop: Shop) -> list[tuple[str, str]]:
    return [(problem.severity, problem.what) for problem in shop.problems() if problem.kind == "access_expiring"]


def test_token_in_use_warns_from_two_weeks_before_its_end_until_its_successor_is_used(shop: Shop):
    scrape = new_token(shop, "prometheus", 20 * DAY)
    shop.advance(6 * DAY - HOUR)
    scrape()
    assert reported(shop) == []

    shop.advance(2 * HOUR)
    ((severity, what),) = reported(shop)
    assert severity == "warning"
    assert "access_expiring:prometheus" in [safe_text(problem.key) for problem in shop.problems()]
    assert what.startswith("token prometheus is in use, and expires in 13d")
    assert {finding.level for finding in shop.app.doctor().findings if "prometheus" in finding.found} == {"note"}

    shop.advance(13 * DAY)
    scrape()
    shop.advance(DAY)
    assert reported(shop) == [("warning", "token prometheus was in use, and has expired")]

    scrape_with_successor = new_token(shop, "prometheus", 90 * DAY)
    assert reported(shop) != []
    scrape_with_successor()
    assert reported(shop) == []


def test_unused_endless_and_temporary_tokens_raise_no_warning(shop: Shop):
    new_token(shop, "never used", 20 * DAY)
    new_token(shop, "used long ago", 20 * DAY)()
    shop.advance(10 * DAY)
    new_token(shop, "endless", None)()
    new_token(shop, "temporary", HOUR)()
    assert [severity for severity, _ in reported(shop)] == ["info"]

    shop.advance(2 * HOUR)
    assert reported(shop) == []
