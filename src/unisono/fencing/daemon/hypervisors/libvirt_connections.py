"""The connections to one libvirt URI, and the threads that use them.

Each worker thread opens, uses and closes its own connection, and no libvirt object leaves it. One
more connection only receives events. When any of them fails, a new *epoch* begins, in which all are
replaced.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.waiting import wait_until_set
from unisono.fencing.limits import FENCING_INVENTORY_SECONDS_MAX, FENCING_POWER_OPERATIONS_MAX

RETRY_SECONDS_MIN: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0
"""The pause between connection attempts if a request is waiting, and if none is."""
CONNECT_SECONDS_MAX: Final = FENCING_INVENTORY_SECONDS_MAX - 1
"""How long requests wait for a connection attempt. The rest of their time is for the scan."""
READERS_MAX: Final = 4
"""Maximum number of threads in a pool for queries. More than one is needed only if calls hang."""
KEEPALIVE_SECONDS: Final = 5
KEEPALIVE_COUNT: Final = 2
"""Number of unanswered keepalives that closes the connection and fails its pending calls."""
CLOSE_SECONDS_MAX: Final = 1.0
_Result = TypeVar("_Result")


class Subscriber(Protocol):
    """Follows the epochs and receives the events, on the event loop."""

    def on_connecting(self) -> None:
        """Get ready for events; raise HypervisorError to fail the attempt."""

    def prepare(self, connection: Any) -> Callable[[], None]:
        """Read the state after subscribing, in a worker thread. Return what applies it."""

    def on_event(self, name: str, uuid: str, event: int, detail: int) -> None:
        """Handle a lifecycle event."""

    def on_connection_lost(self) -> None:
        """Forget whatever a missed event could outdate."""


class _Connection(NamedTuple):
    """A thread's connection, and the ID of its lifecycle event callback if it has one."""

    handle: Any
    epoch: int
    events: int | None = None


class _ConnectionLost(HypervisorError):
    """A thread's connection has failed, or could not be opened."""


class Connections:
    """Keeps connected in the background. Connects and disconnects are reported to `log`."""

    def __init__(
        self, libvirt: ModuleType, uri: str, log: Callable[[str], None], subscriber: Subscriber
    ) -> None:
        self.location = uri
        self._libvirt = libvirt
        self._log_message = log
        self._subscriber = subscriber
        self._loop = asyncio.get_running_loop()
        self.queries = BlockingCalls(f"query {uri}", READERS_MAX)
        self.lookups = BlockingCalls(f"look up {uri}", READERS_MAX)
        """For single domains. A listing waits for any domain in the hook, and these must not."""
        self.guest_queries = BlockingCalls(f"examine {uri}", READERS_MAX)
        """For queries that a hung guest blocks. They must not hold up a scan or a `destroy`."""
        self.power_calls = BlockingCalls(f"power {uri}", FENCING_POWER_OPERATIONS_MAX)
        self.starts = BlockingCalls(f"start {uri}", FENCING_POWER_OPERATIONS_MAX)
        """Starts block for as long as the storage hangs, and must not hold up a `destroy`."""
        self._event_calls = BlockingCalls(f"watch {uri}", 1)
        self._connections: dict[int, _Connection] = {}
        """By thread ID. Each thread touches only its own entry."""
        self._epoch = 0
        self._attempted_at = self._failed_attempt_at = self._loop.time()
        """When the latest connection attempt began, and the latest one that failed."""
        self.error_message = "not connected yet"
        """The reason why there is no connection, or "" while connected."""
        self._reconnect = asyncio.Event()
        self._connect_task = asyncio.create_task(self._keep_connected())

    async def close(self) -> None:
        """Close the connections and stop the worker threads."""
        self._connect_task.cancel()
        with suppress(asyncio.CancelledError):
            await self._connect_task
        self.error_message = "closed"
        queries = self.queries, self.lookups, self.guest_queries
        for calls in (*queries, self.power_calls, self.starts, self._event_calls):
            calls.close(self._disconnect)
        deadline = self._loop.time() + CLOSE_SECONDS_MAX
        while self._connections and self._loop.time() < deadline:
            await asyncio.sleep(RETRY_SECONDS_MIN)

    async def call(
        self, calls: BlockingCalls, function: Callable[..., _Result], *arguments: Any
    ) -> _Result:
        """Call `function` in a thread, and once more if libvirtd turns out to have restarted."""
        with suppress(_ConnectionLost):
            return await self._call_once(calls, function, arguments)
        return await self._call_once(calls, function, arguments)

    async def _call_once(
        self, calls: BlockingCalls, function: Callable[..., _Result], arguments: tuple[Any, ...]
    ) -> _Result:
        await self.wait()
        try:
            return await calls.run(self._run, function, arguments)
        except TooManyCalls as error:
            raise HypervisorError(f"{self.location} is not responding: {error}") from error

    async def wait(self) -> None:
        """Wait until connected; raise HypervisorError if a new attempt fails or one hangs."""
        now = self._loop.time()
        # A libvirtd that stays hung must not hold up each request for other hypervisors' VMs.
        deadline = max(self._attempted_at + CONNECT_SECONDS_MAX, now + RETRY_SECONDS_MAX)
        while self.error_message:
            if self._failed_attempt_at > now or self._loop.time() > deadline:
                raise HypervisorError(f"{self.location}: {self.error_message}")
            self._reconnect.set()
            await asyncio.sleep(RETRY_SECONDS_MIN)

    def _on_connection_lost(self, epoch: int, reason: str) -> None:
        if epoch == self._epoch:
            self._epoch, self.error_message = epoch + 1, f"connection lost: {reason}"
            self._log_message(f"{self.location}: {self.error_message}")
            self._subscriber.on_connection_lost()
            self._attempted_at = self._loop.time()
            self._reconnect.set()

    async def _keep_connected(self) -> None:
        while True:
            self._attempted_at = started_at = self._loop.time()
            epoch = self._epoch
            try:
                self._subscriber.on_connecting()
                apply = await self._event_calls.run(self._subscribe, epoch)
            except (self._libvirt.libvirtError, TooManyCalls, HypervisorError, OSError) as error:
                self._failed_attempt_at = started_at
                if (message := f"cannot connect: {_error_message(error)}") != self.error_message:
                    self.error_message = message
                    self._log_message(f"{self.location}: {message}; retrying in the background")
            else:
                if epoch == self._epoch:  # or the new connection has already failed
                    self.error_message = ""
                    self._log_message(f"{self.location}: connected")
                    apply()
            self._reconnect.clear()
            await wait_until_set(self._reconnect, RETRY_SECONDS_MAX if self.error_message else None)
            await asyncio.sleep(RETRY_SECONDS_MIN)

    # -- In worker threads and libvirt's event thread ----------------------------------------------

    def _run(self, function: Callable[..., _Result], arguments: tuple[Any, ...]) -> _Result:
        epoch, connection = self._epoch, None
        try:
            held = self._connections.get(threading.get_ident())
            connection = held.handle if held and held.epoch == epoch else self._connect(epoch)
            return function(connection, self._libvirt, *arguments)
        except (self._libvirt.libvirtError, OSError) as error:
            reason = _error_message(error)
        # The error is not chained: its traceback holds domains, which another thread would free.
        if connection is not None and connection.isAlive():
            raise HypervisorError(f"{self.location}: {reason}")
        self._report_loss(epoch, reason)
        raise _ConnectionLost(f"{self.location}: {reason}")

    def _connect(self, epoch: int) -> Any:
        """Replace the calling thread's connection, and return the new one."""
        self._disconnect()
        connection = self._libvirt.open(self.location or None)
        self._connections[threading.get_ident()] = _Connection(connection, epoch)
        with suppress(self._libvirt.libvirtError):  # unsupported by in-process drivers
            connection.setKeepAlive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)
        return connection

    def _disconnect(self) -> None:
        if held := self._connections.get(threading.get_ident()):
            _close_connection(held.handle, self._libvirt, held.events)
            del self._connections[threading.get_ident()]

    def _subscribe(self, epoch: int) -> Callable[[], None]:
        """Open the connection for events, and return the result of `Subscriber.prepare`."""
        libvirt, connection = self._libvirt, self._connect(epoch)
        with suppress(libvirt.libvirtError):
            connection.registerCloseCallback(
                lambda _, reason, _opaque: self._report_loss(epoch, f"close reason {reason}"), None
            )
        if not connection.isAlive():  # the callback misses a failure from before its registration
            raise HypervisorError("libvirtd closed the connection")
        with suppress(libvirt.libvirtError):
            kind = libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE
            events = connection.domainEventRegisterAny(None, kind, self._on_event, None)
            self._connections[threading.get_ident()] = _Connection(connection, epoch, events)
        return self._subscriber.prepare(connection)

    def _report_loss(self, epoch: int, reason: str) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._on_connection_lost, epoch, reason)

    def _on_event(self, _connection: Any, domain: Any, event: int, detail: int, _: object) -> None:
        """Forward a lifecycle event from libvirt's event thread to the asyncio loop."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(
                self._subscriber.on_event, domain.name(), domain.UUIDString(), event, detail
            )


def _error_message(error: Exception) -> str:
    """Return libvirt's own message for an error, or else its string form."""
    get_message = getattr(error, "get_error_message", None)
    return (get_message() if get_message else None) or str(error)


def _close_connection(connection: Any, libvirt: ModuleType, events: int | None) -> None:
    """Close a connection, first unregistering the callbacks that would keep it alive."""
    if events is not None:
        with suppress(libvirt.libvirtError):
            connection.domainEventDeregisterAny(events)
    with suppress(libvirt.libvirtError):
        connection.unregisterCloseCallback()
    with suppress(libvirt.libvirtError):
        connection.close()
