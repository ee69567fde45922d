"""Render the signatures and docstrings of Python objects as Markdown."""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, NamedTuple, cast

from docs.generators.markdown import field_docs

LINE_LENGTH = 80


class Attribute(NamedTuple):
    """An attribute or an option, with its type as it is written in the source."""

    annotation: str
    doc: str


def signature_of(name: str, function: Any) -> str:
    """Format a call with its types and defaults. A long call gets one line for each parameter."""
    signature = inspect.signature(function)
    has_result = signature.return_annotation is not signature.empty and not inspect.isclass(function)
    result = f" -> {type_text(signature.return_annotation)}" if has_result else ""
    prefix = "await " if inspect.iscoroutinefunction(function) else ""
    parameters = list(_parameters(signature))
    line = f"{prefix}{name}({', '.join(parameters)}){result}"
    if len(line) <= LINE_LENGTH:
        return line
    return "\n".join([f"{prefix}{name}(", *(f"    {parameter}," for parameter in parameters), f"){result}"])


def short_signature_of(name: str, function: Any) -> str:
    """Format a call on one line, with its defaults but without its types."""
    signature = inspect.signature(function)
    untyped = [parameter.replace(annotation=parameter.empty) for parameter in signature.parameters.values()]
    parameters = [text.replace(" = ", "=", 1) for text in _parameters(signature.replace(parameters=untyped))]
    return f"{'await ' if inspect.iscoroutinefunction(function) else ''}{name}({', '.join(parameters)})"


def _parameters(signature: inspect.Signature) -> Iterator[str]:
    has_star = False
    for parameter in signature.parameters.values():
        if parameter.name == "self" or parameter.name.startswith("_"):
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            yield "*"
        has_star |= parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        annotation = type_text(parameter.annotation)
        text = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        is_options = annotation.startswith("Unpack[") and "options" not in signature.parameters
        text += "options" if is_options else parameter.name
        text += f": {annotation}" if annotation else ""
        yield text if parameter.default is parameter.empty else f"{text} = {_default_text(parameter.default)}"


def type_text(annotation: object) -> str:
    """Format an annotation without the names of modules."""
    if annotation is inspect.Parameter.empty:
        return ""
    annotation = getattr(annotation, "__forward_arg__", annotation)
    text = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    text = re.sub(r"\b(?:[a-z_]+\.)+(?=\w)", "", text).replace("'", '"').replace(" | Kept", "")
    return text.replace("timedelta | float | int | str", "Duration")


def _default_text(value: object) -> str:
    """Format a default value as Python source. The marker for "leave unchanged" is shown as `...`."""
    if type(value).__name__ == "Kept":
        return "..."
    if inspect.isclass(value):
        return value.__name__
    if type(value) is tuple and value:
        return f"({', '.join(map(_default_text, cast('tuple[object, ...]', value)))},)"
    return repr(value).replace("'", '"')


def options_of(function: Any) -> type[Any] | None:
    """Return the TypedDict that describes a function's `**` parameter, if it has one."""
    for parameter in inspect.signature(function).parameters.values():
        if match := re.fullmatch(r"Unpack\[(\w+)\]", type_text(parameter.annotation)):
            # The class may be imported only for type checkers, so it is looked up in every module.
            names = [function.__module__, *sorted(name for name in sys.modules if name.startswith("relet."))]
            return next(kind for name in names if (kind := vars(sys.modules[name]).get(match[1])))
    return None


def docstring_text(doc: str | None) -> str:
    """Convert a docstring to Markdown. Its indented paragraphs are code, unless they are lists."""
    parts: list[str] = []
    for position, part in enumerate(re.split(r"(?<=\n\n)((?: {4}(?!- ).*(?:\n+|$))+)", inspect.cleandoc(doc or ""))):
        if position % 2:
            parts.append(code_block(textwrap.dedent(part).strip()))
        elif part.strip():
            paragraphs = re.sub(r":\n(?= *- )", ":\n\n", part.strip()).split("\n\n")
            pieces = "\n\n".join(map(_with_errors_apart, paragraphs)).split("`")
            pieces[::2] = [piece.replace("<", "&lt;") for piece in pieces[::2]]
            parts.append("`".join(pieces))
    return "\n\n".join(parts)


def _with_errors_apart(paragraph: str) -> str:
    """Start a new paragraph at the first "Raises …" sentence, so that the errors do not read as part of another topic."""
    if paragraph.startswith(("Raises ", "- ")):
        return paragraph
    return re.sub(r"(?<=\.)\s+(?=Raises\s)", "\n\n", paragraph, count=1)


def code_block(text: str) -> str:
    """Fence a fragment of Python. Unlike blocks that are marked `python`, the tests do not run it."""
    return f"```py\n{text}\n```"


def fields_of(kind: type[Any]) -> dict[str, Attribute]:
    """Return the annotated fields of a class, after those of the TypedDicts that it extends."""
    fields: dict[str, Attribute] = {}
    node = cast("ast.ClassDef", _parse(kind))
    for base in node.bases:  # Before Python 3.12, a TypedDict does not record its bases.
        inherited = vars(sys.modules[kind.__module__]).get(ast.unparse(base))
        if inspect.isclass(inherited) and issubclass(inherited, dict):
            fields |= fields_of(inherited)
    return fields | {name: Attribute(type_text(kind.__annotations__[name]), doc) for name, doc in field_docs(node)}


def instance_attributes(cls: type[Any]) -> Iterator[tuple[str, Attribute]]:
    """Yield each documented attribute that the class's `__init__` assigns."""
    function = _parse(cls.__init__) if "__init__" in vars(cls) else None
    if not isinstance(function, ast.FunctionDef):
        return
    for statement, following in pairwise(function.body):
        if not (isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant)):
            continue
        if isinstance(statement, ast.AnnAssign):
            target = statement.target
            annotation = ast.unparse(statement.annotation)
        elif isinstance(statement, ast.Assign):
            target = statement.targets[0]
            annotation = cls.__init__.__annotations__.get(ast.unparse(statement.value), "")
        else:
            continue
        yield ast.unparse(target).removeprefix("self."), Attribute(type_text(annotation), str(following.value.value))


def _parse(definition: Any) -> ast.stmt:
    return ast.parse(textwrap.dedent(inspect.getsource(definition))).body[0]
