"""Methods and callable objects do not silently replace each other as tasks."""

from functools import partial, wraps
from typing import Any

import pytest

from relet import App, Flow
from relet.errors import DefinitionError


class Payment:
    def run(self, ids: list[int]) -> None: ...

    def flow(self, flow: Flow) -> None: ...

    def __call__(self, ids: list[int]) -> None: ...

    @classmethod
    def of_class(cls) -> None: ...


class Charge(Payment): ...


class Refund(Payment): ...


OF_INSTANCE = {
    "method": lambda app, owner: app.task(owner.run),
    "wrapped": lambda app, owner: app.task(wraps(owner.run)(lambda ids: owner.run(ids[:]))),
    "chunk": lambda app, owner: app.chunk_task(owner.run),
    "flow": lambda app, owner: app.task(owner.flow),
    "callable": lambda app, owner: app.task(name="pay")(owner),
}
ALL = OF_INSTANCE | {
    "class method": lambda app, owner: app.task(owner.of_class),
    "routine": lambda app, owner: app.routine(every="1h")(owner.of_class),
}


@pytest.mark.parametrize("declare", ALL.values(), ids=list(ALL))
def test_another_class_is_refused(declare: Any) -> None:
    app = App()
    first = declare(app, Charge())
    with pytest.raises(DefinitionError, match=r"Charge.*Refund.*name="):
        declare(app, Refund())
    assert app.tasks[first.name] is first


@pytest.mark.parametrize("declare", OF_INSTANCE.values(), ids=list(OF_INSTANCE))
def test_another_instance_is_refused(declare: Any) -> None:
    app = App()
    first = declare(app, Charge())
    with pytest.raises(DefinitionError, match=r"two tasks.*name="):
        declare(app, Charge())
    assert app.tasks[first.name] is first


@pytest.mark.parametrize("declare", ALL.values(), ids=list(ALL))
def test_same_object_and_reloaded_class_are_quiet(declare: Any, caplog: pytest.LogCaptureFixture) -> None:
    app, charge = App(), Charge()
    for owner in (charge, charge, type("Charge", (Payment,), {})()):
        declare(app, owner)
    assert not caplog.records


def test_two_partials_cannot_share_a_name() -> None:
    declare = App().task(name="pay")
    declare(partial(Charge().run, [1]))
    with pytest.raises(DefinitionError, match="two tasks"):
        declare(partial(Charge().run, [2]))
