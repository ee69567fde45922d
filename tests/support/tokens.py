"""Create the tokens and links with which a test signs a browser in."""

from relet import App
from relet.operations.tokens import IssuedToken, make_link, make_token
from relet.web.visitor import Role


def admin_link(app: App) -> IssuedToken:
    with app._shared_store.use() as store:
        return make_link(store, Role.ADMIN, "root")


def viewer_token(app: App, name: str, lasts_us: int | None = None) -> IssuedToken:
    with app._shared_store.use() as store:
        return make_token(store, name, Role.VIEWER, "root", lasts_us=lasts_us)
