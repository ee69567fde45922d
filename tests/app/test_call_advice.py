"""Test the advice for a call whose arguments do not fit its task."""

import pytest

from relet import App, Context
from relet.errors import PayloadError


@pytest.fixture
def app():
    with App("sqlite:///:memory:") as app:
        yield app


def message_of(call, *args, **kwargs) -> str:
    with pytest.raises(PayloadError) as caught:
        call(*args, **kwargs)
    return str(caught.value)


@pytest.mark.parametrize(
    ("keyword", "advice"),
    [
        ("countdown", "write send.options(delay=…).enqueue(…)."),
        ("eta", "write send.options(at=…).enqueue(…)."),
        ("queue", "write send.options(queue=…).enqueue(…)."),
        ("retries", "write send.options(max_attempts=N).enqueue(…), which counts the first attempt too."),
        ("kwargs", "send.enqueue(*args, **kwargs)."),
        ("colour", "Nothing was written."),
    ],
)
def test_option_among_the_arguments_points_to_options(app, keyword, advice):
    @app.task(name="shop.send")
    def send(n: int) -> None: ...

    assert message_of(send.enqueue, 1, **{keyword: 5}).endswith(advice)
    assert message_of(app.enqueue_many, [send.call(1, **{keyword: 5})]).endswith(advice)


def test_parameter_with_the_name_of_an_option_gets_no_advice(app):
    @app.task
    def send(n: int, delay: int) -> None: ...

    assert "options" not in message_of(send.enqueue, delay=5)


def test_context_without_its_type_hint_is_pointed_out(app):
    @app.task
    def send(ctx, n: int) -> None: ...

    @app.task
    def order(flow, n: int) -> None: ...

    @app.task
    def render(ctx: Context, context, n: int) -> None: ...

    assert message_of(send.enqueue, 1).endswith("write ctx: relet.Context.")
    assert message_of(send.run_now, n=1).endswith("write ctx: relet.Context.")
    assert message_of(order.enqueue, 1).endswith("write flow: relet.Flow.")
    assert "type hint" not in message_of(render.enqueue, 1)
