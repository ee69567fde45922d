"""The same calls go to a real RabbitMQ and to Relet, and must reach the same queues with the same routing keys."""

from contextlib import ExitStack, contextmanager
from random import Random

import celery
import kombu
import pytest
from celery.app.task import Context
from celery.utils.nodenames import worker_direct
from kombu import Exchange, Queue, binding

from relet.contrib.celery import Celery
from tests.contrib.celery_adapter.routing_cases import BUS, CASES, NODE, send_to_relet, settings, to

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(
        kombu.VERSION < (5, 5),
        reason="this kombu also binds a queue with `bindings` to the default exchange, so RabbitMQ delivers tasks twice",
    ),
]

CONFIGURATIONS = 20
CALLS = 25
TYPES = ("direct", "topic", "fanout")


class Broker:
    """A Celery application on RabbitMQ, whose queues exist as if its workers had started."""

    def __init__(self, app, connection):
        self.app = app
        self._connection = connection
        self._channel = connection.default_channel
        kombu.Consumer(self._channel, [*app.amqp.queues.values(), worker_direct(NODE)])

    def send(self, options):
        """Send a task, and return the queue, the exchange and the routing key of each message."""
        self.app.send_task("work", connection=self._connection, **options)
        seen = [(queue, message.delivery_info) for queue, message in self.take()]
        self._channel.queue_delete("extra")  # Relet knows the binding of a `Queue` object only during its call.
        self._connection.declared_entities.clear()
        return sorted((queue, info["exchange"], info["routing_key"]) for queue, info in seen)

    def take(self):
        self._channel.queue_declare("extra", durable=True, auto_delete=False)
        for name in {*self.app.amqp.queues, f"{NODE}.dq2", "extra"}:
            while message := Queue(name)(self._channel).get(no_ack=True):
                yield name, message

    def clear(self):
        for name in {*self.app.amqp.queues, f"{NODE}.dq2"}:
            self._channel.queue_delete(name)
        for name in ("celery", "bus", "files", "everyone"):
            self._channel.exchange_delete(name)


@pytest.fixture(scope="module")
def broker_url(rabbitmq):
    return rabbitmq.new_url()


@pytest.fixture
def both(broker_url, tmp_path):
    @contextmanager
    def create(make_settings):
        with ExitStack() as stack:
            original = stack.enter_context(celery.Celery(broker=broker_url, set_as_current=False))
            switched = stack.enter_context(Celery(relet=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False))
            for app in (original, switched):
                app.conf.update(make_settings())
            connection = stack.enter_context(kombu.Connection(broker_url, transport_options={"confirm_publish": True}))
            broker = Broker(original, connection)
            stack.callback(broker.clear)
            yield broker, switched

    return create


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_table_holds_on_rabbitmq(both, case):
    with both(lambda: settings() | case.settings) as (broker, switched):
        arrived = broker.send(case.options)

        assert [queue for queue, *_ in arrived] == case.queues.split()
        assert send_to_relet(switched, case.options) == arrived


def random_key(random, words=("a", "a", "b", "ab", "")):
    return ".".join(random.choices(words, k=random.choice((0, 1, 1, 2, 2, 3))))


def random_binding(random, exchanges):
    exchange = random.choice(exchanges)
    return exchange, random_key(random, ("a", "b", "", "*", "#")) if exchange.type == "topic" else random.choice("ab")


def random_options(random, exchanges):
    exchange = random.choice(exchanges)
    key = random_key(random)
    return random.choice(
        [
            {},
            {"queue": random.choice(("q0", "q1", "q2", "missing"))},
            {"queue": random.choice(("q0", "q1", "q2")), "routing_key": key},
            {"queue": Queue("extra", *random_binding(random, exchanges))},
            {"queue": worker_direct(NODE)},
            {"exchange": "C.dq2", "routing_key": NODE},
            {"exchange": exchange.name, "routing_key": key or "a"},
            {"exchange": exchange, "routing_key": key or "b"},
            *[to(exchange, key or "a") if exchange.type == "direct" else to(exchange, key)] * 4,
        ]
    )


def random_exchanges(random):
    return [Exchange("celery", random.choice(TYPES)), BUS, Exchange("files", random.choice(TYPES))]


def random_settings(seed):
    random = Random(seed)
    exchanges = random_exchanges(random)
    queues = [Queue("celery"), Queue("all", [binding(each, "b.b") for each in exchanges])]
    for name in (f"q{number}" for number in range(random.randint(3, 6))):
        listed = [binding(*random_binding(random, exchanges)) for _ in range(random.randint(1, 3))]
        queues.append(
            random.choice([Queue(name), Queue(name, listed), Queue(name, *random_binding(random, exchanges))])
        )
    return {
        "task_queues": queues,
        "task_default_exchange_type": exchanges[0].type,
        "task_default_routing_key": random.choice(("celery", "a", "a.b")),
        "task_routes": random.choice([{}, {}, {"work": {"queue": "q0"}}, {"work": to(BUS, "a.b")}]),
    }


@pytest.mark.parametrize("seed", range(5))
def test_random_calls_reach_the_same_queues(both, seed):
    counts = set()
    for number in range(CONFIGURATIONS):
        name = f"{seed}-{number}"
        random = Random(name)
        exchanges = random_exchanges(random)
        with both(lambda name=name: random_settings(name)) as (broker, switched):
            for _ in range(CALLS):
                options = random_options(random, exchanges)
                arrived = broker.send(options)

                assert send_to_relet(switched, options) == arrived, (name, options)
                counts.add(len(arrived))

    assert counts >= {0, 1, 2, 3}


def test_rabbitmq_sends_a_retry_through_the_exchange_again(both):
    """The guide names this difference: on Relet, the retry stays in its queue."""
    with both(settings) as (broker, _):
        task = broker.app.tasks["celery.accumulate"]
        request = Context(id="retried", delivery_info={"exchange": "bus", "routing_key": "order.paid"})

        arrived = broker.send(task.signature_from_request(request, retries=1).options)

    assert [queue for queue, *_ in arrived] == ["audit", "orders"]
