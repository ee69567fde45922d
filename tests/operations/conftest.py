"""Operations are used through the web, too, and give the same answers on a busy machine."""

from tests.web.conftest import unhurried

__all__ = ["unhurried"]
