"""Record which input a usage error is about, so that a form can show the error at that field."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from relet.errors import UsageError


def field_error(field: str, message: str, *, prefix: str = "", in_form: str = "") -> UsageError:
    """Return an error about `field`, whose text is `prefix` followed by `message`.

    A form shows the field's label in place of `prefix`. If `in_form` is given, it shows that in place of `message`.
    """
    error = UsageError(prefix + message)
    error.field = field
    error.field_message = in_form or message
    return error


def invalid_value(field: str, message: str) -> UsageError:
    """Return an error such as `rate='x' is not a rate`. `message` is the part after the equals sign."""
    return field_error(field, message, prefix=f"{field}=")


@contextmanager
def checking_field(field: str) -> Generator[None]:
    """Attribute a usage error in the block to `field`, for a check that does not know where its value came from."""
    try:
        yield
    except UsageError as error:
        error.field = field
        raise
