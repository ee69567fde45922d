"""Read and submit the dashboard's forms as a browser would."""

import re
from html import unescape

PAGES = "/admin/workers"


def submit(site, operation: str, **fields):
    """Submit the form of an operation, and return the response."""
    csrf = re.findall(r'name="csrf" value="([^"]*)"', site.get(f"{PAGES}/jobs").text)[0]
    return site.post(f"{PAGES}/do/{operation}", data={"csrf": csrf, **fields})


def asks(page) -> bool:
    """Return whether a response is a confirmation page with a button that confirms."""
    return 'name="sure" value="yes"' in page.text and 'class="card confirm"' in page.text


def confirm(site, page, **typed):
    """Press the button of a confirmation page."""
    return _submit_form_with(site, page, 'name="sure"', typed)


def choose(site, page, field: str):
    """Press the button of a confirmation page that sets this field."""
    return _submit_form_with(site, page, f'<button name="{field}"', {field: "true"})


def main_text(page) -> str:
    return " ".join(unescape(re.sub("<[^>]+>", " ", page.text.partition("<main")[2])).split())


def _submit_form_with(site, page, mark: str, more: dict[str, str]):
    forms = re.findall(r'(?s)<form method="post" action="([^"]+)"(.*?)</form>', page.text.partition("<main")[2])
    ((action, form),) = [(action, form) for action, form in forms if mark in form]
    data: dict[str, list[str]] = {}
    for name, value in re.findall(r'<input type="(?:hidden|checkbox)" name="([^"]*)" value="([^"]*)"', form):
        data.setdefault(unescape(name), []).append(unescape(value))
    return site.post(action, data=data | more)
