"""The forms of all templates, each with a name by which a test finds it in the browser.

A name is the template and the operation, or `form` where the template names none; the second of a name ends with `#2`.
"""

import re
from collections import Counter

from tests.support.pages import ROOT

TEMPLATES = ROOT / "src/relet/web/templates"
_FORM = re.compile(r"\{\{ p\.act\(.*?\) \}\}|<form\b[^>]*|<button formaction=[^>]*")
_OPERATION = re.compile(r'(?:^\{\{ p\.act\((?:noun ~ )?"\.?|/do/)([\w.-]+)"')


def named(template: str, source: str) -> str:
    """The source of a template, in which each form has its name as `data-form`."""
    seen = Counter[str]()

    def name(found: re.Match[str]) -> str:
        operation = _OPERATION.search(found[0])
        word = f"{template.removesuffix('.html')}:{operation[1] if operation else 'form'}"
        seen[word] += 1
        said = 'data-form="{}"'.format(word if seen[word] == 1 else f"{word}#{seen[word]}")
        return f"{found[0]} {said}" if found[0].startswith("<") else f"<span {said}>{found[0]}</span>"

    return source if template == "parts.html" else _FORM.sub(name, source)


def every_form() -> set[str]:
    """All names."""
    sources = "".join(named(file.name, file.read_text()) for file in TEMPLATES.iterdir())
    return set(re.findall(r'data-form="([^"]+)"', sources))
