"""Calls of kombu's channel, by a producer, two workers and two subscribers.

No call waits to see that nothing arrives, which would depend on the host's speed. A worker receives
as many messages as the lengths of its queues and its prefetch limit promise, and a subscriber reads
up to a marker.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final
from uuid import uuid4

from kombu import Connection, Exchange, Producer, Queue

from tests.contrib.differential.play import LARGE, Call, Product, Subject, choose_calls
from unisono.contrib.celery import Transport

SECONDS_MAX: Final = 30
RANKED: Final = "ranked"
"""The only queue whose messages have priorities."""
QUEUES: Final = {
    **{name: Queue(name, Exchange(name), name) for name in ("a", "b", "c", "d", RANKED)},
    "temporary": Queue(
        "temporary", Exchange("temporary"), "temporary", durable=False, auto_delete=True
    ),
}
EXCHANGES: Final = {
    "direct": Exchange("direct"),
    "topic": Exchange("topic", "topic"),
    "events": Exchange("events", "fanout"),
    "control": Exchange("control", "fanout"),
}
KEYS: Final = "x.y", "x.z", "y.y"
PATTERNS: Final = "x.y", "x.*", "*.y", "x.#", "#"
"""All of these match the first key."""
_WEIGHTS: Final = {
    "publish": 14, "route": 3, "bind": 2, "declare": 2, "llen": 2, "lrange": 1, "purge": 1,
    "delete": 1, "get": 4, "consume": 3, "cancel": 1, "prefetch": 1, "receive": 8,
    "drain": 1, "ack": 2, "reject": 1, "requeue": 4, "recover": 1, "reconnect": 1,
    "subscribe": 1, "broadcast": 2, "listen": 1,
}  # fmt: skip


class Client:
    """A connection with one channel, its consumers and its unacknowledged messages."""

    def __init__(self, connection: Connection) -> None:
        self.connection, self.channel = connection, connection.default_channel
        self.queues: list[str] = []
        self.held: list[tuple[str, Any]] = []
        self._received: list[tuple[str, Any]] = []

    def consume(self, queue: str, *, no_ack: bool = False) -> None:
        def keep(message: Any) -> None:
            self._received.append((queue, message))

        self.channel.basic_consume(queue, no_ack, keep, consumer_tag=queue)
        self.queues.append(queue)

    def cancel(self, queue: str) -> None:
        self.channel.basic_cancel(queue)
        self.queues.remove(queue)

    def receive(self) -> tuple[str, Any]:
        while not self._received:
            self.connection.drain_events(timeout=SECONDS_MAX)
        return self._received.pop(0)


def describe(message: Any) -> object:
    """Return all that an application can read from a message, except how it was transmitted."""
    hidden = "delivery_tag", "delivery_info", "body_encoding"
    properties = {name: value for name, value in message.properties.items() if name not in hidden}
    tables = [sorted(x.items()) for x in (message.headers, message.delivery_info, properties)]
    return message.payload, message.body, message.content_type, message.content_encoding, tables


def put_with_own_tag(put: Callable[..., None], queue: str, message: Any, **options: Any) -> None:
    """Keep the copies of a message that goes to several queues from sharing a delivery tag."""
    properties = message["properties"] | {"delivery_tag": str(uuid4())}
    put(queue, message | {"properties": properties}, **options)


class Broker(Subject):
    def __init__(self, product: Product, allowed: Collection[str]) -> None:
        super().__init__(product, allowed)
        self._producer = self._connect()
        self._channel = self._producer.channel
        self._workers: dict[int, Client] = defaultdict(self._connect)
        self._subscribers: dict[int, tuple[Client, str]] = {}
        self._numbers = count()
        if product.is_redis:  # all channels of a process share this
            self.callback(self._channel._fanout_queues.clear)
        if product.is_redis and "Delivery tags" in allowed:
            self._channel._put = partial(put_with_own_tag, self._channel._put)
        for queue in QUEUES.values():
            queue(self._channel).declare()

    @classmethod
    def generate(cls, random: Random) -> Iterator[Call]:
        pick = random.choice
        busy = random.sample([*QUEUES], random.randint(1, 4))
        workers = range(random.randint(1, 2))
        for queue in random.sample([*QUEUES], pick([0, 3, len(QUEUES)])):
            if queue != RANKED:
                yield "consume", 0, queue
        for queue in busy:
            yield "publish", queue, "backlog", None, "", random.randint(0, 4)
        for name in choose_calls(random, _WEIGHTS):
            queue, worker = pick(busy), pick(workers)
            body = LARGE if random.random() < 0.02 else pick([1, "é", b"\xff\n", "", {"k": [1.5]}])
            priority = pick([None, 0, 1, 2, 5, 9, 12]) if queue == RANKED else None
            exchange = pick(["direct", "topic"])
            broadcast = pick([("control", "", ""), ("events", pick(PATTERNS), pick(KEYS))])
            arguments = {
                "publish": (queue, body, priority, pick(["", queue]), pick([1, 1, 3])),
                "route": (exchange, pick(KEYS)),
                "bind": (pick("abcd"), exchange, pick(KEYS if exchange == "direct" else PATTERNS)),
                "declare": (pick([queue, pick([*QUEUES])]), pick([False, True])),
                "llen": (pick([queue, "unknown"]),),
                "lrange": (queue, pick([0, 0, 1, -2]), pick([-1, -1, 0, 2])),
                "purge": (queue,),
                "delete": (queue, pick([False, True])),
                "get": (worker, queue, random.random() < 0.2),
                "consume": (worker, pick([queue, pick([*QUEUES])])),
                "cancel": (worker, queue),
                "prefetch": (worker, pick([0, 1, 2, 5])),
                "receive": (worker, random.randint(1, 4), pick(["hold", "hold", "ack", "requeue"])),
                **dict.fromkeys(["ack", "reject", "requeue"], (worker, random.randrange(8))),
                **dict.fromkeys(["drain", "recover", "reconnect"], (worker,)),
                "subscribe": (worker, *broadcast[:2]),
                "broadcast": (broadcast[0], broadcast[2], body),
                "listen": (worker,),
            }
            yield name, *arguments[name]

    def _connect(self) -> Client:
        # kombu would not add the prefix to Redis's EXISTS and LRANGE.
        prefix = "" if self.product.is_redis else self.product.prefix
        options: dict[str, Any] = {"global_keyprefix": prefix}
        if "Priority steps" in self.allowed:
            options["priority_steps"] = [*range(10)]
        transport = None if self.product.is_redis else Transport
        connection = Connection(self.product.url, transport=transport, transport_options=options)
        client = Client(connection)
        if self.product.is_redis:  # a closed channel reconnects to return its messages
            self.callback(client.channel._disconnect_pools)
        self.callback(connection.close)
        return client

    def observe(self) -> object:
        for client in self._workers.values():
            for _, message in client.held:
                message.ack()
        heard = [*map(self.listen, sorted(self._subscribers))]
        return heard, {queue: [*map(describe, self._pop(queue))] for queue in QUEUES}

    def _pop(self, queue: str) -> Iterator[Any]:
        return iter(lambda: self._channel.basic_get(queue, no_ack=True), None)

    # -- the producer ------------------------------------------------------------------------------

    def _send(self, body: object, exchange: object, key: str, **options: Any) -> None:
        headers = {"number": next(self._numbers)}
        producer = Producer(self._channel, exchange or None)
        producer.publish(body, key, headers=headers, correlation_id="id", **options)

    def publish(
        self, queue: str, body: object, priority: int | None = None, via: str = "", times: int = 1
    ) -> None:
        for _ in range(times):
            self._send(body, via and QUEUES[via].exchange, queue, priority=priority)

    def route(self, exchange: str, key: str) -> None:
        self._send(key, EXCHANGES[exchange], key)

    def bind(self, queue: str, exchange: str, pattern: str) -> None:
        EXCHANGES[exchange](self._channel).declare()
        self._channel.queue_bind(queue=queue, exchange=exchange, routing_key=pattern)

    def unbind(self, queue: str, exchange: str, pattern: str) -> None:
        self._channel.queue_unbind(queue=queue, exchange=exchange, routing_key=pattern)

    def declare(self, queue: str, passive: bool) -> object:
        return QUEUES[queue](self._channel).queue_declare(passive=passive)

    def llen(self, queue: str) -> object:
        if queue == RANKED and "Queue length" in self.allowed:
            return None
        return self._channel.client.llen(queue)

    def lrange(self, queue: str, start: int, end: int) -> object:
        if queue == RANKED and "Queue length" in self.allowed:
            return None
        listed = self._channel.client.lrange(queue, start, end)
        return [(type(x), describe(self._channel.message_to_python(json.loads(x)))) for x in listed]

    def purge(self, queue: str) -> object:
        return self._channel.queue_purge(queue)

    def delete(self, queue: str, if_empty: bool) -> object:
        answer = self._channel.queue_delete(queue, if_empty=if_empty)
        for client in self._producer, *self._workers.values():
            if client is self._producer or queue in client.queues:
                QUEUES[queue](client.channel).declare()
        return answer

    # -- workers -----------------------------------------------------------------------------------

    def get(self, worker: int, queue: str, no_ack: bool = False) -> object:
        client = self._workers[worker]
        if (message := client.channel.basic_get(queue, no_ack=no_ack)) is None:
            return None
        if not no_ack:
            client.held.append((queue, message))
        return describe(message)

    def consume(self, worker: int, queue: str) -> None:
        client = self._workers[worker]
        is_mixed = client.queues and RANKED in (queue, *client.queues)
        if not (queue in client.queues or (is_mixed and "Priorities of queues" in self.allowed)):
            QUEUES[queue](client.channel).declare()
            client.consume(queue)
            self._restart_turns(client)

    def cancel(self, worker: int, queue: str) -> None:
        if queue in (client := self._workers[worker]).queues:
            client.cancel(queue)
            self._restart_turns(client)

    def _restart_turns(self, client: Client) -> None:
        if "Turns of queues" in self.allowed:
            queues = [*client.queues]
            for queue in queues:
                client.cancel(queue)
            for queue in queues:
                client.consume(queue)

    def prefetch(self, worker: int, limit: int) -> None:
        self._workers[worker].channel.basic_qos(prefetch_count=limit)

    def _count_ready(self, client: Client) -> int:
        return sum(map(self._channel._size, client.queues))

    def receive(self, worker: int, most: int, action: str) -> object:
        """Receive messages one at a time, as a worker does whenever it has finished a task."""
        client, seen = self._workers[worker], []
        limit = client.channel.qos.prefetch_count
        while len(seen) < most and self._count_ready(client) and client.channel.qos.can_consume():
            self.prefetch(worker, len(client.held) + 1)
            client.held.append(client.receive())
            self.prefetch(worker, limit)
            seen.append(describe(client.held[-1][1]))
            if action != "hold":
                getattr(self, action)(worker, -1)
        if not client.channel.qos.can_consume():
            with suppress(TimeoutError):  # the queues' lengths show whether this fetches anything
                client.connection.drain_events(timeout=0)
        return seen, client.channel.qos.can_consume_max_estimate()

    def drain(self, worker: int) -> object:
        """Receive and acknowledge all messages, with as many in flight as the limit allows."""
        client, seen = self._workers[worker], []
        for _ in range(self._count_ready(client) * client.channel.qos.can_consume()):
            queue, message = client.receive()
            seen.append((queue, describe(message)))
            message.ack()
        if "Turns of queues" in self.allowed:
            seen.sort(key=lambda each: each[0])
        self._restart_turns(client)
        return seen

    def _settle(self, worker: int, index: int, settle: Callable[[Any], object]) -> object:
        held = self._workers[worker].held
        if not held:
            return None
        queue, message = held.pop(index % len(held))
        self._pin(queue, message)
        return settle(message)

    def _pin(self, queue: str, message: Any) -> None:
        """Make Redis return a message to its own queue, instead of routing it again."""
        if self.product.is_redis and "Routing of returned messages" in self.allowed:
            channel = message.channel
            stored = channel.client.hget(channel.unacked_key, message.delivery_tag)
            pinned = json.dumps([json.loads(stored)[0], "", queue])
            channel.client.hset(channel.unacked_key, message.delivery_tag, pinned)

    def ack(self, worker: int, index: int) -> object:
        return self._settle(worker, index, lambda message: message.ack())

    def reject(self, worker: int, index: int) -> object:
        return self._settle(worker, index, lambda message: message.reject())

    def requeue(self, worker: int, index: int) -> object:
        return self._settle(worker, index, lambda message: message.requeue())

    def recover(self, worker: int, requeue: bool = True) -> object:
        client = self._workers[worker]
        if self.product.is_redis and "Recovery" in self.allowed:
            client.channel.qos._flush()  # or it would subtract the acknowledged messages twice
        return self._give_back(client, lambda: client.channel.basic_recover(requeue=requeue))

    def reconnect(self, worker: int) -> object:
        client = self._workers[worker]
        del self._workers[worker]
        return self._give_back(client, client.connection.close)

    def ack_after_close(self, worker: int) -> None:
        client = self._workers.pop(worker)
        client.connection.close()
        for _, message in client.held:
            client.channel.basic_ack(message.delivery_tag)

    def _give_back(self, client: Client, release: Callable[[], object]) -> object:
        """Release all messages, and empty their queues up to the last of them."""
        held, client.held = client.held, []
        numbers = defaultdict(set)
        for queue, message in held:
            self._pin(queue, message)
            numbers[queue].add(message.headers["number"])
        release()
        return {queue: self._pop_through(queue, each) for queue, each in numbers.items()}

    def _pop_through(self, queue: str, numbers: set[int]) -> object:
        popped, missing = [], {*numbers}
        while missing and (message := next(self._pop(queue), None)):
            popped.append(message)
            missing.discard(message.headers["number"])
        if "Order of returned messages" in self.allowed:
            returned = [x for x in popped if x.headers["number"] in numbers]
            ordered = iter(sorted(returned, key=lambda x: x.headers["number"]))
            popped = [next(ordered) if x in returned else x for x in popped]
        return [*map(describe, popped)]

    # -- subscribers -------------------------------------------------------------------------------

    def subscribe(self, subscriber: int, exchange: str, pattern: str) -> None:
        """Replace a subscriber with a new one, which has a temporary queue."""
        if subscriber in self._subscribers:
            self._subscribers[subscriber][0].connection.close()
        client, name = self._connect(), f"subscriber-{subscriber}"
        queue = Queue(name, EXCHANGES[exchange], pattern, durable=False, auto_delete=True)
        queue(client.channel).declare()
        client.consume(name, no_ack=True)
        if self.product.is_redis:  # it subscribes only now, and this returns with the confirmation
            client.connection.drain_events(timeout=SECONDS_MAX)
        self._subscribers[subscriber] = client, exchange

    def broadcast(self, exchange: str, key: str, body: object) -> None:
        self._send(body, EXCHANGES[exchange], key)

    def listen(self, subscriber: int) -> object:
        if subscriber not in self._subscribers:
            return None
        (client, exchange), marker = self._subscribers[subscriber], f"end {next(self._numbers)}"
        self.broadcast(exchange, KEYS[0] if exchange == "events" else "", marker)
        seen = []
        while (message := client.receive()[1]).payload != marker:
            seen.append(describe(message))
        return seen
