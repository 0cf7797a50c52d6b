"""The AMQP operations that kombu expects of a channel."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.utils import json
from kombu.utils.encoding import str_to_bytes

from unisono import blocking
from unisono.contrib._celery import sources
from unisono.contrib._celery.routing import SUBSCRIBERS, Bindings, Broadcasts, broadcast
from unisono.contrib._celery.sources import FETCH_MAX, Fetched
from unisono.contrib._celery.store import CeleryStore, is_in_worker, persist_in_worker
from unisono.contrib._chunks import CHUNK_BYTES
from unisono.store.limits import RESERVATIONS_PER_LEASE_MAX

LOG: Final = logging.getLogger("unisono")
HELD_MAX: Final = 1_000
"""The number of unacknowledged messages from which tasks with an ETA wait in the store instead.

Celery reserves all such tasks, which would exhaust a lease's reservations and stall the worker.
"""
_DELAY_SECONDS_MAX: Final = 24 * 3600


class KombuChannel(virtual.Channel):
    """A channel whose unacknowledged messages are reservations in the store."""

    do_restore = False  # kombu would publish copies of them
    supports_fanout = True
    queue_order_strategy = "round_robin"
    from_transport_options = ("queue_order_strategy",)

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self._store: CeleryStore = connection.store
        self._declared_in = self._store.cluster
        self._notify = connection.notify
        self._subscriptions = connection.subscriptions
        self._auto_deleted: dict[str, bool] = {}
        """Whether each queue that ends with its consumer was declared as durable."""
        self._callbacks: dict[str, tuple[Callable[[Any], object], bool]] = {}
        self._source: sources.QueueSource | None = None
        self._held: dict[str, Fetched] = {}
        self._lease = 0

    @property
    def client(self) -> SimpleNamespace:
        """A stand-in for the Redis client, through which applications read a queue's length."""
        return SimpleNamespace(llen=self._size)

    # -- queues and bindings -----------------------------------------------------------------------

    def _new_queue(self, queue: str, **options: Any) -> None:
        if options.get("auto_delete") or options.get("exclusive"):
            self._auto_deleted[queue] = bool(options.get("durable"))

    def _size(self, queue: str) -> int:
        return persist_in_worker(partial(self._store.open_queue(queue).count, reserved=False))

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        """Store a binding, or subscribe if the queue is temporary."""
        store, kind = self._store, self.typeof(exchange).type
        if queue in self._auto_deleted and (kind == "fanout" or not self._auto_deleted[queue]):
            bound = self._subscriptions.setdefault(queue, {})
            if (key := (exchange, routing_key)) not in bound:
                broadcasts = Broadcasts(store, exchange, routing_key, kind)
                bound[key] = sources.BroadcastSource(store, self._notify, queue, broadcasts)
        else:
            pattern = "" if kind == "fanout" else routing_key
            persist_in_worker(partial(Bindings(store).add, exchange, queue, pattern, kind))

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        """Undo `queue_bind`."""
        if source := self._subscriptions.get(queue, {}).pop((exchange, routing_key), None):
            source.stop()
        else:
            pattern = "" if self.typeof(exchange).type == "fanout" else routing_key
            Bindings(self._store).remove(exchange, queue, pattern)

    def list_bindings(self) -> list[tuple[str, str, str]]:
        """Return the rows of `celery list bindings`."""
        return Bindings(self._store).list_all()

    def queue_delete(self, queue: str, if_empty: bool = False, **_: Any) -> None:
        """Delete a queue with its bindings and messages."""
        self._auto_deleted.pop(queue, None)
        if queue in self._subscriptions:
            for source in self._subscriptions.pop(queue).values():
                source.stop()
        elif not (if_empty and self._size(queue)):
            for name, exchange, pattern in self.list_bindings():
                if name == queue:
                    Bindings(self._store).remove(exchange, queue, pattern)
            self._purge(queue)
            if not self._store.open_queue(queue).count():  # a reserved message may have chunks
                self._store.cluster.delete(f"{self._store.prefix}queue/{queue}")

    def _purge(self, queue: str) -> int:
        jobs, count, total = self._store.open_queue(queue), 0, self._size(queue)
        chunks = self._store.open_values("messages").entries
        while count < total and chunks.count() and (taken := jobs.take(FETCH_MAX, timeout=0)):
            count += len(taken)
            for job in taken:
                sources.acknowledge(self._store, Fetched(queue, b"", job))
        return count + (jobs.purge() if count < total else 0)

    # -- publishing --------------------------------------------------------------------------------

    def prepare_message(self, *arguments: Any, **options: Any) -> Any:
        """Return a message. If a test has replaced the store, make kombu declare queues again."""
        if (cluster := self._store.cluster) is not self._declared_in:
            self._declared_in = cluster
            self.connection.client.declared_entities.clear()
        return super().prepare_message(*arguments, **options)

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **_: Any) -> None:
        """Return once a majority of the members has stored the message."""
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        head = json.dumps({**message, "body": None}, separators=(",", ":"))
        data = b"\n".join([head.encode(), str_to_bytes(message["body"])])
        priority = self._get_message_priority(message, reverse=True)  # 0 is first, as with Redis
        route = partial(Bindings(self._store).route, exchange, routing_key)
        try:
            for queue in persist_in_worker(route) if exchange else [routing_key]:
                if queue == SUBSCRIBERS:
                    persist_in_worker(partial(broadcast, self._store, exchange, routing_key, data))
                else:
                    persist_in_worker(partial(self._enqueue, queue, data, priority))
        except blocking.QuotaExceeded as error:
            raise OperationalError(str(error)) from error

    def _enqueue(self, queue: str, data: bytes, priority: int) -> None:
        jobs = self._store.open_queue(queue)
        put = partial(jobs.put, priority=priority, follow_up=is_in_worker())
        if len(data) > CHUNK_BYTES:
            with self._store.open_values("messages").attach(data) as reference:
                put(reference)
        else:
            put(data)

    # -- consuming ---------------------------------------------------------------------------------

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: Any
    ) -> None:
        """Start passing the messages of a queue to `callback`."""
        self._tag_to_queue[consumer_tag] = queue
        self._callbacks[queue] = callback, no_ack
        self._replace_source()

    def basic_cancel(self, consumer_tag: str) -> None:
        """Undo `basic_consume`. Messages that have been delivered stay reserved."""
        self._callbacks.pop(self._tag_to_queue.pop(consumer_tag, None), None)
        self._replace_source()

    def _replace_source(self) -> None:
        if self._source is not None:
            self._source.stop()
            self._source = None
        if names := [queue for queue in self._callbacks if queue not in self._subscriptions]:
            rotates = self.queue_order_strategy == "round_robin"
            names = sorted(names) if self.queue_order_strategy == "sorted" else names
            self._source = sources.QueueSource(self._store, self._notify, names, rotates=rotates)
        self._notify()

    def poll(self) -> sources.MessageSource | None:
        """Request as many messages as the consumer can take, and return a source that has one.

        Raises:
            ConnectionError: If Celery has to forget its prefetched tasks and start again.
        """
        if self._held and self._lease != self._store.cluster.lease.id:
            raise ConnectionError("the lease has ended, so other workers get the reserved tasks")
        room = min(RESERVATIONS_PER_LEASE_MAX - len(self._held), FETCH_MAX)
        if not (self._callbacks and room > 0 and self.qos.can_consume()):
            return None
        count = min(self.qos.can_consume_max_estimate() or room, room)
        if "can_consume" in vars(self.qos):  # `worker_disable_prefetch` has replaced it
            count = 1
        active = [x for name in self._callbacks for x in self._subscriptions.get(name, {}).values()]
        active += filter(None, [self._source])
        for source in active:
            if source.error is not None:
                raise ConnectionError(f"cannot receive messages: {source.error}") from source.error
            source.request(count)
        return next((source for source in active if source.ready), None)

    def deliver(self, fetched: Fetched) -> None:
        """Pass a message to its consumer, unless it is lost or has to wait in the store."""
        if fetched.job is not None and fetched.lease != self._store.cluster.lease.id:
            sources.release(self._store, fetched)
            return
        callback, no_ack = self._callbacks[fetched.queue]
        if (message := self._decode_or_drop(fetched)) is None:
            return
        is_crowded = len(self._held) >= HELD_MAX and len(fetched.data) <= CHUNK_BYTES
        if is_crowded and fetched.job is not None and (delay := _find_delay(message)) > 0:
            sources.release(self._store, fetched, delay)
        else:
            callback(self._hand_out(message, fetched, no_ack=no_ack))

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        """Return the next message of a lasting queue, or None if none is ready."""
        while jobs := self._store.open_queue(queue).take(timeout=0):
            for fetched in sources.load_jobs(self._store, jobs):
                if (message := self._decode_or_drop(fetched)) is not None:
                    return self._hand_out(message, fetched, no_ack=no_ack)
        return None

    def _decode_or_drop(self, fetched: Fetched) -> Any:
        """Delete a malformed message, which would otherwise stop one worker after another."""
        try:
            return self._decode(fetched)
        except Exception:
            LOG.exception("Dropping a malformed message in %r: %.200r", fetched.queue, fetched.data)
            sources.acknowledge(self._store, fetched)
            return None

    def _decode(self, fetched: Fetched) -> Any:
        head, _, body = fetched.data.partition(b"\n")
        raw = json.loads(head) | {"body": body}
        # A tag from the publisher would be shared by the copies in different queues.
        raw["properties"]["delivery_tag"] = str(next(self._delivery_tags))
        if fetched.job is not None and fetched.job.error:
            raw["properties"]["delivery_info"]["redelivered"] = True
        return self.Message(raw, channel=self)

    def _hand_out(self, message: Any, fetched: Fetched, *, no_ack: bool) -> Any:
        if no_ack:
            sources.acknowledge(self._store, fetched)
            return message
        self.qos.append(message, message.delivery_tag)
        if fetched.job is not None:
            self._lease = self._lease if self._held else fetched.lease
            self._held[message.delivery_tag] = fetched
        return message

    # -- ending reservations -----------------------------------------------------------------------

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        """Delete a message, without waiting for the commit."""
        self.basic_reject(delivery_tag)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Delete a message, or return it to its queue."""
        if fetched := self._held.pop(delivery_tag, None):
            if requeue:
                sources.release(self._store, fetched, error="its consumer has requeued it")
            else:
                sources.acknowledge(self._store, fetched)
        self.qos.ack(delivery_tag)
        self._notify()

    def basic_recover(self, requeue: bool = False) -> None:
        """Return all unacknowledged messages to their queues."""
        for tag in [*self._held]:
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        """Stop consuming, and release all messages."""
        self._callbacks.clear()
        self._replace_source()
        self.basic_recover()
        super().close()


def _find_delay(message: Any) -> float:
    """Return the seconds for which a task can wait in the store without missing its ETA."""
    with suppress(TypeError, ValueError):
        eta = datetime.fromisoformat(message.headers.get("eta"))
        return min(eta.timestamp() - time.time(), _DELAY_SECONDS_MAX)
    return 0
