"""The kombu transport, which connects its channels to Celery's event loops."""

import socket
import time
from contextlib import suppress
from math import inf
from typing import Any, Final

from kombu.transport import virtual

from unisono import blocking
from unisono._base.version import VERSION
from unisono.contrib._celery.channel import KombuChannel
from unisono.contrib._celery.sources import BroadcastSource
from unisono.contrib._celery.store import CeleryStore, persist_in_worker
from unisono.store.client.sync.primitives import Event

_LEASE_POLL_SECONDS: Final = 1.0
"""How often an idle consumer checks, without I/O, whether its lease has ended."""


class Transport(virtual.Transport):
    """Celery's broker. Select it with `broker_transport = "unisono.contrib.celery:Transport"`."""

    Channel = KombuChannel
    can_parse_url = True
    driver_name = "unisono"
    # Celery enables gossip and the exchange of revoked tasks only for the types that it knows.
    driver_type = "redis"
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )
    connection_errors = (
        *virtual.Transport.connection_errors,
        ConnectionError,
        blocking.Unavailable,
        blocking.CommitUnknown,
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.store = CeleryStore(client.hostname, client.transport_options)
        self.subscriptions: dict[str, dict[tuple[str, str], BroadcastSource]] = {}
        """The sources of each temporary queue, by exchange and pattern."""
        self._changed = Event()
        self._wakeup: tuple[socket.socket, socket.socket] | None = None
        self._hub: Any = None

    def driver_version(self) -> str:
        """Return the version of Unisono."""
        return VERSION

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL, which contains no secrets."""
        return self.store.url

    def establish_connection(self) -> Any:
        """Check that a majority answers, since applications use this as a health check."""
        persist_in_worker(self.store.open_values("bindings").entries.revision)
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        """Close all channels and subscriptions. The connection to the store is shared."""
        self.unregister_from_event_loop(connection, self._hub)
        super().close_connection(connection)
        while self.subscriptions:
            for source in self.subscriptions.popitem()[1].values():
                source.stop()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver one message. Raises TimeoutError if there is none within `timeout` seconds."""
        end = inf if timeout is None else time.monotonic() + timeout
        while not self._deliver_next():
            if (left := end - time.monotonic()) <= 0:
                raise TimeoutError
            self._changed.wait(min(left, _LEASE_POLL_SECONDS))

    def _deliver_next(self) -> bool:
        self._changed.clear()
        for channel in [*self.channels]:
            if source := channel.poll():
                self.channels.remove(channel)  # or a backlog would starve remote control
                self.channels.append(channel)
                channel.deliver(source.ready.popleft())
                return True
        return False

    def notify(self) -> None:
        """Make the consumer poll its channels. Any thread may call this."""
        self._changed.set()
        if wakeup := self._wakeup:
            with suppress(OSError):  # it is full or closed
                wakeup[1].send(b"\0")

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        """Deliver messages from the event loop of a worker."""
        self.unregister_from_event_loop(connection, self._hub)
        self._hub, self._wakeup = loop, socket.socketpair()
        for end in self._wakeup:
            end.setblocking(False)
        loop.add_reader(self._wakeup[0], self._on_readable, self._wakeup[0])
        loop.on_tick.add(self._on_tick)

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:
        """Undo `register_with_event_loop`."""
        wakeup, self._wakeup = self._wakeup, None
        if wakeup:
            loop.on_tick.discard(self._on_tick)
            loop.remove(wakeup[0])
            for end in wakeup:
                end.close()

    def _on_tick(self) -> None:
        for channel in self.channels:
            if channel.poll():
                self.notify()

    def _on_readable(self, reader: socket.socket) -> None:
        """Deliver only one message, so that the solo pool can acknowledge or stop after each."""
        with suppress(BlockingIOError):
            reader.recv(4096)
        self._deliver_next()
