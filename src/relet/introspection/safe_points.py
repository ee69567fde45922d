"""Find the instructions of a function before which an exception does no harm that any other error would not do.

Such a "safe point" is the start of a statement that calls or assigns something, or of a loop's next iteration. None is
in cleanup code: the header of a `with`, or an `except` or `finally` block. Nor is one in the lines that lead up to a
`try` with a `finally`, which may have taken a lock.
"""

from __future__ import annotations

import ast
import dis
import linecache
from collections.abc import Iterator
from functools import lru_cache
from itertools import takewhile
from types import CodeType, FrameType
from typing import NamedTuple, cast

_SIMPLE_STATEMENTS = ast.Expr | ast.Assign | ast.AnnAssign | ast.AugAssign


class _Source(NamedTuple):
    compiled: set[CodeType]
    statements: dict[int, int]
    """Maps each line of a statement that begins with a safe point to that statement's first line."""
    cleanup_lines: set[int]
    finally_lines: set[int]


def safe_points(code: CodeType) -> frozenset[int]:
    """Return the offsets of the safe points in this code. There are none if its source is missing or has changed."""
    if (source := _source_of(code)) is None:
        return frozenset()
    starts: dict[int, int] = {}
    iterations: list[int] = []
    for instruction in dis.get_instructions(code):
        line = instruction.positions and instruction.positions.lineno
        # Python leaves a NOP outside the range that the enclosing `with` or `try` protects.
        if line is None or line in source.cleanup_lines or instruction.opname == "NOP":
            continue
        if instruction.opname == "FOR_ITER":
            iterations.append(instruction.offset)
        elif line in source.statements:
            starts.setdefault(source.statements[line], instruction.offset)
    return frozenset((*starts.values(), *iterations))


def may_be_cleaning_up(frame: FrameType) -> bool:
    """Return whether a frame is in cleanup code, or lacks the source that would show it."""
    source = _source_of(frame.f_code)
    return source is None or frame.f_lineno in source.cleanup_lines


def is_in_finally_block(frame: FrameType) -> bool:
    source = _source_of(frame.f_code)
    return source is not None and frame.f_lineno in source.finally_lines


def has_source(code: CodeType) -> bool:
    return _source_of(code) is not None


def _source_of(code: CodeType) -> _Source | None:
    """Return the source of this code, unless a deploy has replaced its file."""
    source = _read(code.co_filename)
    return source if source is not None and code in source.compiled else None


@lru_cache(64)
def _read(file: str) -> _Source | None:
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
        module = compile(tree, file, "exec", dont_inherit=True)
    except Exception:  # noqa: BLE001  the file may have any content by now, and its loader may fail
        return None
    nodes = list(ast.walk(tree))
    cleanup_lines = {line for node in nodes for line in _cleanup_lines(node)}
    statements = {line: lines.start for lines in map(_effect_lines, nodes) for line in lines}
    for statement in (statement for node in nodes for statement in _leading_up_to_finally(node)):
        for line in _lines(statement):
            statements.pop(line, None)
    finally_lines = {line for node in nodes for part in getattr(node, "finalbody", ()) for line in _lines(part)}
    return _Source(set(_nested_code(module)), statements, cleanup_lines, finally_lines)


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)


def _lines(node: ast.stmt | ast.expr | ast.ExceptHandler) -> range:
    return range(node.lineno, (node.end_lineno or node.lineno) + 1)


def _effect_lines(node: ast.AST) -> range:
    """Return the lines of a statement that calls or assigns something, without its body. Other nodes have none."""
    match node:
        case ast.Expr(value=head) | ast.Return(value=ast.expr() as head) | ast.If(test=head) | ast.For(iter=head):
            has_call = any(isinstance(part, ast.Call) for part in ast.walk(head))
            return range(node.lineno, _lines(head).stop) if has_call else range(0)
        case ast.Assign() | ast.AnnAssign() | ast.AugAssign():
            return _lines(node)
        case _:
            return range(0)


def _cleanup_lines(node: ast.AST) -> Iterator[int]:
    if isinstance(node, ast.With | ast.AsyncWith):
        yield from range(node.lineno, max(node.body[0].lineno, _lines(node.items[-1].context_expr).stop))
    elif isinstance(node, ast.Try | ast.TryStar):
        for part in (*node.handlers, *node.finalbody):
            yield from _lines(part)


def _leading_up_to_finally(node: ast.AST) -> Iterator[ast.stmt]:
    """Yield the simple statements in this node's blocks that come just before a `try` with a `finally`."""
    for block in (getattr(node, "body", None), getattr(node, "orelse", None)):
        statements = cast("list[ast.stmt]", block if isinstance(block, list) else [])
        for index, statement in enumerate(statements):
            if isinstance(statement, ast.Try | ast.TryStar) and statement.finalbody:
                yield from takewhile(lambda before: isinstance(before, _SIMPLE_STATEMENTS), statements[:index][::-1])
