"""A refused form submission, from which the templates take the user's input and the error.

Every template has the variable `refusal`. A form gets its state with `{% set f = refusal.form("queues.pause") %}`, and
passes that to the macros `field` and `error` of `parts.html`.
"""

from __future__ import annotations

from starlette.datastructures import FormData

from relet.errors import PayloadError, UsageError
from relet.formats.redact import redact
from relet.web.problem import HttpProblem


class FormState:
    """The input and the error of one form. Both are empty unless the form was refused."""

    def __init__(self, values: FormData, error: Exception | None = None) -> None:
        self.values = values
        self.is_refused = error is not None
        self.has_invalid_field = False
        self.message = redact(error.detail if isinstance(error, HttpProblem) else str(error or ""))
        self._error = error

    def check(self, field: str, label: str) -> bool:
        """Return whether the error is about `field`. If it is, `message` starts with `label` from now on."""
        error = self._error
        if self.has_invalid_field or not isinstance(error, UsageError) or field != _field_of(error):
            return False
        self.has_invalid_field = True
        self.message = f"{label}: {redact(error.field_message) or self.message}"
        return True


_UNTOUCHED = FormState(FormData())


class Refusal:
    """A submission of `values` to `action` that failed with `error`. It serves for one rendering of a page.

    `action` is the name of an operation, "filter" for a page's filter form, or "looks" for the display settings.
    """

    def __init__(self, action: str, values: FormData, error: Exception | None) -> None:
        self.values = values
        self.is_shown = False
        """Whether the page has the submitted form. A job that has started, for example, no longer offers to snooze."""
        self._action = action
        self._error = error

    def form(self, *actions: str, when: bool = True) -> FormState:
        """Return the state of a form that submits to one of `actions`.

        Only the first matching form gets the error. `when` distinguishes forms of one page that have the same action.
        """
        if self.is_shown or self._action not in actions or not when:
            return _UNTOUCHED
        self.is_shown = True
        return FormState(self.values, self._error)


NO_REFUSAL = Refusal("", FormData(), None)


def _field_of(error: UsageError) -> str:
    return error.field or ("args" if isinstance(error, PayloadError) else "")
