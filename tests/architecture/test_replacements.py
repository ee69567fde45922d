"""Only `relet.introspection` replaces a method, class or field of another library's objects.

The check has no types, so it follows two clues. An object is foreign if it is reached from another library's import, or
from a value typed `Any`. An attribute is foreign if none of Relet's classes declares a field of that name.
"""

import ast
import re
from pathlib import Path
from textwrap import dedent

import pytest

PACKAGE = Path(__file__).parents[2] / "src" / "relet"

DOCUMENTED = {
    "apsw and sqlite3": "cursor.row_factory raw.authorizer raw.exec_trace",
    "Celery and kombu": "loader.override_backends message.accept task.acks_late task.reject_on_worker_lost",
    "decimal": "DefaultContext.*",
    "logging": "record.* record.args record.exc_info record.exc_text record.msecs record.msg",
    "NumPy": "generator.state",
    "prometheus_client": "metric.samples",
    "psycopg": "driver.cursor_factory successor.autocommit successor.prepare_threshold",
    "Python": "current_main.__file__ current_main.__spec__ extend.epilog parser.epilog extend.epilog sys.excepthook sys.stderr "
    "sys.stdin sys.stdout",
    "Sentry": "sentry.get_current_scope().span",
    "SQLAlchemy": "session.expire_on_commit",
    "ssl": "context.check_hostname context.verify_mode",
    "threading": "timer.name",
    "uvicorn": "config.timeout_graceful_shutdown",
    "wasmtime": """config.consume_fuel config.epoch_interruption config.parallel_compilation config.wasm_gc
        config.wasm_threads linker.allow_shadowing wasi.argv wasi.stderr_custom wasi.stdout_custom""",
}
"""The settings and hooks that a library offers. Setting one replaces nothing."""
OWN = """
    _message.enter_pool app.* args.command_line combined.* error.* gates[candidate.at].busy gates[candidate.at].more
    gates[key].behind instance.* message.enter_pool module.* other.* other._converts_keys other._result_label other._wire
    parser.rare registered.fn request.timer row.* run.* run.begin_effects
    run.dropped_call scoped._prefix sent.* single.* task._call_options
    task.fn task.is_async
"""
"""Assignments that look foreign, but fill an object that Relet has created, or add an attribute of Relet's own."""
PYTHON = re.compile(r"__(annotations|cause|context|doc|module|name|qualname|signature|traceback)__")
"""Attributes that any function or exception may be given."""
SETTERS = re.compile(r"(.*\.)?(setattr|delattr|__setattr__|__delattr__|patch\.object|wrap_function_wrapper)")
FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef


def declared_fields(tree):
    """Yield the names that the classes of a module declare in their bodies, or set on `self`."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                yield name
            case ast.ClassDef(body=body):
                for statement in body:
                    match statement:
                        case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                            yield name
                        case ast.FunctionDef(name=name, decorator_list=[ast.Attribute(attr="setter")]):
                            yield name


def is_foreign(node, names):
    """Return whether an expression or an annotation starts at one of these foreign names."""
    match node:
        case ast.Name(id=name):
            return name in names
        case ast.Call(func=ast.Name(id="cast"), args=[ast.Constant(value=annotation), _]):
            return annotation in names
        case ast.Call(func=ast.Name(id="type" | "getattr"), args=[inner, *_]):
            return is_foreign(inner, names)
        case ast.Attribute(value=inner) | ast.Subscript(value=inner) | ast.Call(func=inner) | ast.BinOp(left=inner):
            return is_foreign(inner, names)
    return False


def foreign_names(scope, outer):
    """Return the names that stand for another library's objects in a module or a function."""
    names = set(outer)
    for node in nodes_of(scope):
        match node:
            case ast.Import(names=aliases):
                names |= {(each.asname or each.name).partition(".")[0] for each in aliases} - {"relet"}
            case ast.ImportFrom(module=module, names=aliases) if not is_own_module(module):
                names |= {each.asname or each.name for each in aliases}
            case ast.arg(arg=name, annotation=source) | ast.AnnAssign(target=ast.Name(id=name), annotation=source):
                (names.add if is_foreign(source, names) else names.discard)(name)
            case ast.Assign(targets=[ast.Name(id=name)], value=source) if is_foreign(source, names):
                names.add(name)
    return names


def is_own_module(name):
    """`relet.introspection` hands out other libraries' modules and objects."""
    return name.partition(".")[0] == "relet" and not name.startswith("relet.introspection")


def nodes_of(scope):
    """Yield the nodes of a module or a function in order, without entering the functions in it."""
    for node in ast.iter_child_nodes(scope):
        yield node
        if not isinstance(node, FUNCTIONS):
            yield from nodes_of(node)


def changes(node):
    """Return the (object, attribute) pairs that a node sets or deletes. A computed attribute is "*"."""
    match node:
        case ast.Attribute(value=owner, attr=name, ctx=ast.Store() | ast.Del()):
            return [(owner, name)]
        case ast.Subscript(value=table, slice=key, ctx=ast.Store() | ast.Del()) if owner := owner_of(table):
            return [(owner, name_in(key))]
        case ast.Call(func=ast.Attribute(value=table, attr="update" | "setdefault" | "pop")) if owner := owner_of(
            table
        ):
            return [(owner, name) for name in (*map(name_in, node.args[:1]), *(k.arg or "*" for k in node.keywords))]
        case ast.Call(func=function, args=[owner, key, *_]) if SETTERS.fullmatch(ast.unparse(function)):
            return [(owner, name_in(key))]
        case ast.Call(func=ast.Name(id="patch") | ast.Attribute(value=ast.Name(id="mock"), attr="patch")):
            return [(node.func, "*")]
    return []


def owner_of(table):
    """Return `x` if the expression is `vars(x)` or `x.__dict__`."""
    match table:
        case ast.Call(func=ast.Name(id="vars"), args=[owner]) | ast.Attribute(value=owner, attr="__dict__"):
            return owner
    return None


def name_in(key):
    return key.value if isinstance(key, ast.Constant) and isinstance(key.value, str) else "*"


class InlineConstants(ast.NodeTransformer):
    """Puts a module's string constants in the place of their names."""

    def __init__(self, tree):
        assignments = [each for each in tree.body if isinstance(each, ast.Assign)]
        self.values = {ast.unparse(each.targets[0]): each.value for each in assignments if name_in(each.value) != "*"}

    def visit_Name(self, node):
        return self.values.get(node.id, node) if isinstance(node.ctx, ast.Load) else node


def replacements(scope, fields, outer=frozenset()):
    """Yield "object.attribute" for each change of a foreign object. Relet may add attributes named `relet_…`."""
    if isinstance(scope, ast.Module):
        scope = InlineConstants(scope).visit(scope)
    foreign = foreign_names(scope, outer)
    for node in nodes_of(scope):
        if isinstance(node, FUNCTIONS):
            yield from replacements(node, fields, foreign)
        for owner, name in changes(node):
            label = owner.attr if isinstance(owner, ast.Attribute) else ast.unparse(owner)
            is_harmless = ast.unparse(owner) in ("self", "cls") or PYTHON.fullmatch(name) or name.startswith("relet_")
            if not is_harmless and (name not in fields or is_foreign(owner, foreign)):
                yield f"{label}.{name}"


@pytest.mark.slow
def test_replacements_are_confined_to_the_introspection_package():
    trees = {path: ast.parse(path.read_text()) for path in PACKAGE.rglob("*.py") if path.parent.name != "introspection"}
    fields = {name for tree in trees.values() for name in declared_fields(tree)} - {"__class__"}

    allowed = set(" ".join([OWN, *DOCUMENTED.values()]).split())

    found = {name: path.relative_to(PACKAGE) for path, tree in trees.items() for name in replacements(tree, fields)}

    assert not [f"{path}: {name}" for name, path in found.items() if name not in allowed], (
        "Move a replacement into relet/introspection, with a test of what it assumes. List anything else above."
    )
    assert not allowed - found.keys(), "Remove these from the lists above."


def found_in(code):
    return list(replacements(ast.parse(dedent(code)), fields={"pool", "run"}))


@pytest.mark.parametrize(
    "code",
    [
        "session.close = close",
        "self._consumer.scheduler.tick = partial(around, tick)",
        "first, session.__class__ = classes",
        "del session.close",
        "setattr(loop, name, wrapper)",
        "object.__setattr__(request, 'callbacks', [])",
        "vars(session)['close'] = close",
        "vars(session).update(close=close)",
        "session.__dict__['close'] = close",
        "NAME = 'close'\nsetattr(session, NAME, close)",
        "mock.patch('celery.Task.run', run).start()",
        "patch.object(Task, 'retry', retry).start()",
        # Relet's own classes have fields of these names too.
        "import asyncio\nasyncio.run = run",
        "from celery import Task as Base\nBase.run = run",
        "from relet.introspection.celery import beat\nbeat.Service.run = run",
        "from sqlalchemy import Engine\ndef f(engine: Engine | None): engine.pool = pool",
        "from typing import Any\ndef f(task: Any): type(task).run = run",
        "from typing import Any\ndef f(task): cast('Any', task).run = run",
        "from typing import Any\ndef f(app: Any):\n task = app.tasks[name]\n def g(): task.run = run",
    ],
)
def test_check_notices_replacement(code):
    assert len(found_in(code)) == 1


@pytest.mark.parametrize(
    "code",
    [
        "self.close = close",
        "from relet.work import Child\ndef f(child: Child): child.run = run",
        "from typing import Any\ndef f(child: Any): pass\ndef g(child): child.run = run",
        "MARK = 'relet_is_given'\nvars(session)[MARK] = True",
        "wrapper.__name__ = name",
        "event.listen(engine, 'commit', refuse)",
    ],
)
def test_check_accepts_own_fields_and_hooks(code):
    assert found_in(code) == []
