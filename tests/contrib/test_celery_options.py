"""kombu's transport options, each of which is honoured, refused, or has nothing to act on."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from kombu import Connection, Exchange, Queue
from kombu.transport import redis, virtual

from tests.contrib.test_celery import pop_all, store  # noqa: F401  # a fixture
from unisono import blocking
from unisono.contrib._celery.options import RULES
from unisono.contrib.celery import Transport

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("store")]

GUIDE = Path(__file__).parents[2] / "docs/how-to/celery.md"


@contextmanager
def open_channel(**options: Any) -> Iterator[Any]:
    with Connection("unisono://", transport=Transport, transport_options=options) as connection:
        yield connection.default_channel


def test_guide_accounts_for_every_option() -> None:
    section = GUIDE.read_text().partition("## Transport options\n")[2].partition("\n## ")[0]
    for name in *redis.SentinelChannel.from_transport_options, *RULES, "polling_interval":
        assert f"`{name}`" in section or f"`{name.partition('_')[0]}_*`" in section, name
    assert RULES.keys() >= {*virtual.Channel.from_transport_options}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ack_emulation", False),
        ("body_encoding", "rot13"),
        ("deadletter_queue", ""),
        ("fanout_patterns", False),
        ("global_keyprefix", b"shop/"),
        ("priority_steps", []),
        ("priority_steps", [5, 0]),
        ("socket_timeout", "5"),
    ],
)
def test_option_is_refused(name: str, value: object) -> None:
    with pytest.raises(blocking.UsageError, match=f"invalid {name} .*: expected"):
        open_channel(**{name: value}).__enter__()


@pytest.mark.parametrize("kind", ["direct", "topic"])
def test_deadletter_queue_gets_what_has_no_route(kind: str) -> None:
    with open_channel(deadletter_queue="lost") as channel:
        Queue("orders", exchange := Exchange("shop", kind), "order")(channel).declare()
        producer = channel.Producer(exchange)
        producer.publish(1, routing_key="order")
        with pytest.warns(virtual.base.UndeliverableWarning):
            producer.publish(2, routing_key="typo")
        channel.Producer(Exchange("news", "fanout")).publish(3)
        assert (pop_all(channel, "orders"), pop_all(channel, "lost")) == ([1], [2])


def test_priorities_of_one_step_keep_their_order() -> None:
    with open_channel(priority_steps=[0, 5]) as channel:
        for priority in 9, 4, 5, 0:
            channel.Producer().publish(priority, routing_key="celery", priority=priority)
        assert pop_all(channel) == [4, 0, 9, 5]


def test_listing_has_the_body_encoding() -> None:
    with open_channel(body_encoding="utf-8") as channel:
        channel.Producer().publish([1], routing_key="celery")
        assert json.loads(*channel.client.lrange("celery", 0, -1))["body"] == "[1]"


def test_socket_timeout_limits_each_request() -> None:
    with open_channel(socket_timeout=45) as channel:
        assert channel.connection.store.cluster._session.timeout == 45


@pytest.mark.parametrize("auto_delete", [False, True])
@pytest.mark.parametrize("options", [{"expires": 5}, {"queue_arguments": {"x-expires": 5000}}])
def test_lasting_queue_cannot_expire(auto_delete: bool, options: dict[str, Any]) -> None:
    with open_channel() as channel:
        with pytest.raises(blocking.UsageError, match="cannot make queue 'a' expire"):
            Queue("a", Exchange("a"), "a", auto_delete=auto_delete, **options)(channel).declare()
        assert not channel.list_bindings()
        Queue("b", Exchange("b", "fanout"), auto_delete=True, **options)(channel).declare()


def test_deleting_an_exchange_deletes_its_empty_queues() -> None:
    with open_channel() as channel:
        for name in "empty", "full":
            Queue(name, Exchange("shop"), name)(channel).declare()
        channel.Producer().publish(1, routing_key="full")
        channel.exchange_delete("shop")
        assert channel.list_bindings() == [("full", "shop", "full")]
