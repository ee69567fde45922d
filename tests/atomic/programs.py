"""Random programs that write, commit, roll back and enqueue, and an interpreter of them for each ORM.

A program is a list of steps. A step is a name and a number, or the name of a block and its steps.
"""

import random
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

import django.db
from sqlalchemy import String, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

TAKEN = "taken"
"""The name of a row that exists before any program runs."""


class Base(DeclarativeBase): ...


class Row(Base):
    __tablename__ = "program_row"
    name: Mapped[str] = mapped_column(String(50), primary_key=True)


class Declined(Exception):
    pass


ERRORS = (Declined, IntegrityError, django.db.IntegrityError)
ANYWHERE = ["add", "add", "insert", "flush", "read", "enqueue", "enqueue", "savepoint"]
OUTSIDE_TRANSACTION_BLOCKS = ["commit", "commit", "rollback", "close", "begin", "with_session", "attempt"]
BLOCKS = ("savepoint", "begin", "with_session", "attempt")


def random_program(seed):
    rng = random.Random(seed)
    numbers = count()

    def steps(depth, names):
        made = []
        for name in rng.choices(names, k=rng.randint(1, 4) if depth else rng.randint(4, 12)):
            if name not in BLOCKS:
                made.append((name, next(numbers)))
            elif depth < 3:
                body = steps(depth + 1, ANYWHERE if name in ("savepoint", "begin") else names)
                if rng.random() < 0.4:
                    body.append((rng.choice(["decline", "add_duplicate", "insert_duplicate"]), 0))
                # A block whose error is not caught here ends the block around it too.
                made.append((name, body) if depth and rng.random() < 0.3 else ("catch", [(name, body)]))
        return made

    return steps(0, ANYWHERE + OUTSIDE_TRANSACTION_BLOCKS)


async def exit_with_error(block, error):
    """Leave a block while the error is being handled, as `async with` does. The calling greenlet's handler is not seen."""
    try:
        raise error
    except ERRORS:
        await block.__aexit__(type(error), error, None)


class Interpreter:
    """Runs one program. Its rows and jobs have names that begin with `prefix`."""

    def __init__(self, shop, send, prefix):
        self.shop = shop
        self.send = send
        self.prefix = prefix

    def run(self, steps):
        for name, argument in steps:
            if isinstance(argument, list):
                with getattr(self, name)():
                    self.run(argument)
            else:
                getattr(self, name)(f"{self.prefix} {argument}")

    def catch(self):
        return suppress(*ERRORS)

    def decline(self, _name):
        raise Declined

    def insert_duplicate(self, _name):
        self.insert(TAKEN)

    def enqueue(self, name):
        self.shop.enqueue(self.send, name)


class DjangoInterpreter(Interpreter):
    """Django has no session, so all blocks are `atomic()`, and the steps that end a transaction add a hook instead."""

    def insert(self, name):
        self.shop.execute(f"insert into program_row values ('{name}')")

    def read(self, _name):
        self.shop.execute("select count(*) from program_row")

    def commit(self, name):
        django.db.transaction.on_commit(partial(self.insert, name))

    def close(self, name):
        django.db.transaction.on_commit(partial(self.enqueue, name))

    def rollback(self, name):
        with django.db.transaction.atomic():
            self.insert(name)
            self.enqueue(name)
            django.db.transaction.set_rollback(True)

    def begin(self):
        return django.db.transaction.atomic()

    add = insert
    flush = read
    add_duplicate = Interpreter.insert_duplicate
    savepoint = with_session = attempt = begin


class SessionInterpreter(Interpreter):
    def __init__(self, shop, send, prefix, session):
        super().__init__(shop, send, prefix)
        self.session = session
        self.is_open = False
        """Whether the program has used the session since it last ended a transaction."""
        self.uncommitted_jobs = []
        self.rolled_back_jobs = []

    def add(self, name):
        self.is_open = True
        self.session.add(Row(name=name))

    def add_duplicate(self, name):
        self.add(TAKEN)
        self.flush(name)

    def insert(self, name):
        self.is_open = True
        self.shop.wait(self.session.execute(Row.__table__.insert().values(name=name)))

    def read(self, name):
        """Write how many of its own rows the program sees."""
        seen = self.shop.wait(self.session.scalars(select(Row.name).where(Row.name.startswith(f"{self.prefix} "))))
        self.add(f"{name} saw {len(seen.all())}")

    def flush(self, _name):
        self.shop.wait(self.session.flush())

    def enqueue(self, name):
        super().enqueue(name)
        self.uncommitted_jobs.append(name)

    def commit(self, _name=None):
        self.shop.wait(self.session.commit())
        self._end_transaction()

    def rollback(self, _name=None):
        self.shop.wait(self.session.rollback())
        self.rolled_back_jobs += self.uncommitted_jobs
        self._end_transaction()

    def close(self, _name=None):
        self.shop.wait(self.session.close())

    @contextmanager
    def attempt(self):
        try:
            yield
        except ERRORS:
            self.rollback()

    @contextmanager
    def savepoint(self):
        self.is_open = True
        before = len(self.uncommitted_jobs)
        try:
            with self._entered(self.session.begin_nested()):
                yield
        except ERRORS:
            self.rolled_back_jobs += self.uncommitted_jobs[before:]
            raise

    @contextmanager
    def begin(self):
        if self.is_open:
            self.commit()
        self._end_transaction()
        with self._expecting_rollback_on_error(), self._entered(self.session.begin()):
            yield
        self._end_transaction()

    @contextmanager
    def with_session(self):
        unscoped = self.session() if callable(self.session) else self.session
        with self._expecting_rollback_on_error(), self._entered(unscoped):
            yield

    @contextmanager
    def _expecting_rollback_on_error(self):
        try:
            yield
        except ERRORS:
            self.rolled_back_jobs += self.uncommitted_jobs
            self._end_transaction()
            raise

    @contextmanager
    def _entered(self, block):
        if not self.shop.db.is_async:
            with block:
                yield
            return
        self.shop.wait(block.__aenter__())
        try:
            yield
        except ERRORS as error:
            self.shop.wait(exit_with_error(block, error))
            raise
        self.shop.wait(block.__aexit__(None, None, None))

    def _end_transaction(self):
        self.is_open = False
        self.uncommitted_jobs = []
