"""The session of a remote client: reconnection, failover and exactly-once requests."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import cycle
from typing import Final

from unisono._base.errors import (
    ClusterError,
    ConfigError,
    ConnectionLost,
    CsError,
    UsageError,
    WireError,
)
from unisono._base.version import VERSION
from unisono._os import forks
from unisono._os.entropy import random_bytes
from unisono._os.lease_host import lease_host
from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.addresses import is_tcp
from unisono.replicated._client.remote.cluster_pin import ClusterPin
from unisono.replicated._client.remote.dial import Dial
from unisono.replicated._client.remote.failover import IDLE_TICKS, TICK_SECONDS, MemberMonitor
from unisono.replicated._client.remote.link import Link
from unisono.replicated._client.remote.mirror import Mirror
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._levels import LEVELS
from unisono.replicated._log.events import Synced
from unisono.replicated._log.protocol import snapshot
from unisono.replicated._log.protocol.client import Client, CommitCallback
from unisono.replicated._state.lock_messages import Notification
from unisono.replicated._state.operations import Open, decode_operation
from unisono.replicated._state.remote_clients import derive_client_id

DIAL_SECONDS_MAX: Final = 2.0
TIMEOUT_FACTOR_MAX: Final = 4
"""The timeouts double after each round in vain, so that a crowd does not keep members too busy."""
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 1.0
GOODBYE_SECONDS_MAX: Final = 1.0
_PERMANENT: Final = frozenset({CsError.ACCESS, CsError.SECURITY, CsError.VERSION})


def _is_open(operation: bytes) -> bool:
    return bool(operation) and type(decode_operation(operation)) is Open


class _Refused(Exception):
    """One end has turned down the connection."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class RemoteSession(Session):
    """Stays connected to one of the members, in a background task."""

    def __init__(self, addresses: Sequence[str], dial: Dial, namespace: str | None = None) -> None:
        self._secret = random_bytes(wire.SECRET_BYTES)
        self._requests = Client(derive_client_id(self._secret), wire.OPERATION_BYTES_MAX)
        self._mirror = Mirror()
        self._reads: dict[int, CommitCallback] = {}
        """The reads that the current connection has yet to confirm. Each object has few."""
        super().__init__(self._mirror.catalog, self._requests.id, self._submit)
        self.status = wire.Status(0, 0.0, "", False, "", "", is_durable=False)
        """The latest status of any member."""
        self.address = ""
        """The address that is being used or tried."""
        self._label = "a member"
        self._addresses = addresses
        self._dial = dial
        self._pin = ClusterPin(namespace)
        self._timeout_factor = 1
        self._answers = 0
        """Increases with each message that brings a request nearer to completion."""
        self._refusal: Exception | None = None
        """The last failure that trying again will not cure."""
        self._versions = LEVELS, VERSION
        self._incompatible: set[str] = set()
        """The members that have refused this release since the last success."""
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._link: Link | None = None
        self._answered: asyncio.Future[None] = self._loop.create_future()
        """Completes when any member has answered, or a round has met with a `_refusal`."""
        self._wake = asyncio.Event()
        self._problems: dict[str, str] = {}
        """By address: why each member that was tried since the last success was of no use."""
        self._welcome: wire.Welcome | None = None
        self._is_attached = False
        """Whether the session has been resumed, and all objects have been brought up to date."""
        self._is_resuming = False
        self._is_session_lost = False
        self._on_lock_notification: Callable[[Notification], object] = lambda notification: None
        self._early_notifications: list[Notification] = []
        """Those that precede the `Welcome`, which may show that they come from another cluster."""
        self._scope = lease_host.get().identify().scope
        self._is_idle = False
        self._is_stopping = False

    # -- the Session interface ---------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether the client is attached to a member that can commit operations."""
        return self._is_attached and not self.status.problem

    @property
    def lacks_majority(self) -> bool:
        """Whether all members have been tried in vain, or the only one has no majority."""
        if self._is_attached and not self.status.lacks_majority:
            return False
        is_blocked = self._link is not None and self.status.lacks_majority
        return len({*self._problems, *[self.address] * is_blocked}) == len(self._addresses)

    @property
    def may_outlive_locks(self) -> bool:
        """Whether the cluster could restart with no record of this client's leases.

        A member in memory keeps that record beside its Unix socket, where it lasts as long as the
        clients on the same host. A client that connects over TCP may outlive the host.
        """
        return not self.status.is_durable and any(map(is_tcp, self._addresses))

    @property
    def is_full(self) -> bool:
        """Whether the caller should hold back further operations."""
        return self._requests.is_full

    @property
    def is_stopping(self) -> bool:
        """Whether the session is being closed."""
        return self._is_stopping

    @property
    def node_id(self) -> int:
        """The ID of the member's node."""
        return self.status.node_id

    def explain_unavailability(self) -> str:
        """Return what is wrong with each member, or an empty string if the client is in sync."""
        if self.is_synced:
            return ""
        problems = dict(self._problems)
        if self._link is not None and self.status.problem:
            problems[self.address] = self.status.problem
        text = "; ".join(f"{address}: {problem}" for address, problem in sorted(problems.items()))
        return text or f"{self.address}: no answer yet"

    def follow(self, name: bytes) -> None:
        """Subscribe to an object. Raises UsageError if it exceeds a limit."""
        if name in self._mirror.followed:
            return
        if len(self._mirror.followed) >= wire.SUBSCRIPTIONS_MAX:
            raise UsageError(f"too many open objects (maximum {wire.SUBSCRIPTIONS_MAX})")
        if len(name) > wire.NAME_BYTES_MAX:
            raise UsageError(f"name too long: {len(name)} bytes (maximum {wire.NAME_BYTES_MAX})")
        self._mirror.followed[name] = False
        if self._welcome is not None:
            self._send(wire.Subscribe(name))

    def unfollow(self, name: bytes) -> None:
        """Unsubscribe from an object, and discard its copy."""
        if self._welcome is not None and name in self._mirror.followed:
            self._send(wire.Unsubscribe(name))
        self._mirror.discard(name)

    def listen_to_locks(self, listener: Callable[[Notification], object]) -> None:
        """Pass `listener` the lock table's notifications for this process."""
        self._on_lock_notification = listener

    def _submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        if self._is_stopping:
            raise UsageError("cannot submit operations: the client has been closed")
        self._requests.submit(operations, callback)
        self._send_requests()
        self._end_idleness()

    def read(self, callback: CommitCallback) -> None:
        """Call `callback` once everything committed anywhere or submitted here has run here."""
        if self._requests.pending or self._is_resuming or self._is_stopping or not self.is_synced:
            super().read(callback)
            return
        number = next(self.batch_numbers)
        self._reads[number] = callback
        self._send(wire.Read(number))
        self._end_idleness()

    @property
    def _is_waiting(self) -> bool:
        return bool(self._requests.pending or self._reads)

    def _end_idleness(self) -> None:
        if self._is_idle:
            self._is_idle = False
            self._wake.set()

    # -- lifecycle ---------------------------------------------------------------------------------

    async def start(self, timeout: float) -> None:
        """Wait until a member answers. It need not have a majority."""
        self._task = asyncio.create_task(self._run())
        forks.watch(self)
        try:
            await asyncio.wait([self._answered], timeout=timeout)
            if not self._answered.done():
                reason = self.explain_unavailability()
                raise ConnectionLost(f"no member answered within {timeout:g} s ({reason})")
            self._answered.result()
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Say goodbye, so that the members release what this client holds without delay."""
        task = self._task
        if task is None:
            return
        try:
            if not self._is_stopping and self._is_attached:
                self._is_stopping = True
                self._send(wire.Goodbye())
                await asyncio.wait([task], timeout=GOODBYE_SECONDS_MAX)
        finally:
            self._is_stopping = True
            task.cancel()
        await asyncio.wait([task])
        self._end(self._closed)

    def disown(self) -> None:
        """Leave the session to the parent in a forked child."""
        self._task, self._is_stopping = None, True

    async def _run(self) -> None:
        """Try the members in turn, starting with the first, and pause after each failed round."""
        delay, failures = RETRY_SECONDS_MIN, 0
        try:
            for attempt, address in enumerate(cycle(self._addresses), 1):
                self.address = address
                if await self._use_member(attempt):
                    delay, failures = RETRY_SECONDS_MIN, 0
                if self._is_stopping:
                    return
                failures += 1
                if not failures % len(self._addresses):
                    if self._refusal is not None and not self._answered.done():
                        self._answered.set_exception(self._refusal)
                    elif self._incompatible.issuperset(self._addresses):
                        raise ClusterError(CsError.VERSION, self.explain_unavailability())
                    await asyncio.sleep(delay * (1 + random_bytes(1)[0] / 256) / 2)
                    delay = min(2 * delay, RETRY_SECONDS_MAX)
                    self._timeout_factor = min(2 * self._timeout_factor, TIMEOUT_FACTOR_MAX)
        except Exception as error:  # noqa: BLE001  # re-raised in the callers of the objects
            LOG.error("The client has stopped: %s", error)
            self._end(error)
        finally:
            self._is_stopping = True
            self._end(self._closed)
            self._requests.abandon()

    async def _use_member(self, attempt: int) -> bool:
        """Use one connection until it ends. Return True if it was of any use."""
        try:
            async with asyncio.timeout(DIAL_SECONDS_MAX * self._timeout_factor):
                stream = await self._dial(self.address)
        except (OSError, ClusterError, ConfigError) as error:
            self._on_failure(error)
            self._on_status()
            return False
        was_synced = self._progress
        self._link = link = Link(stream, self._on_input, self._on_closed)
        try:
            process = os.getpid(), self._scope
            self._send(wire.Hello(wire.VERSION, self._secret, attempt, *process, *self._versions))
            await self._supervise(link)
        finally:
            link.close("the client was closed")
        return self._progress is not was_synced

    async def _supervise(self, link: Link) -> None:
        """Ping the member while it is quiet, and close the link if it stays so or cannot commit."""
        monitor = MemberMonitor(has_alternative=len(self._addresses) > 1)
        while link.is_open:
            version, answers = link.core.version, self._answers
            self._is_idle = self.is_synced and not (self._is_waiting or monitor.silent_ticks)
            self._wake.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(TICK_SECONDS * (IDLE_TICKS if self._is_idle else 1)):
                    await self._wake.wait()
                continue
            is_silent = version == link.core.version
            # Leaving while snapshots wait for their turn would only lose the place in the queue.
            is_owed = self._is_waiting if self._is_attached else not self._welcome
            is_stalled = answers == self._answers and is_owed
            if reason := monitor.tick(
                self.status.problem,
                self._timeout_factor,
                is_silent=is_silent,
                is_stalled=is_stalled,
            ):
                link.close(reason)
            elif monitor.silent_ticks <= 1:  # the member needs heartbeats even while it is sending
                self._send(wire.Ping())

    # -- messages ----------------------------------------------------------------------------------

    def _send(self, message: wire.FromClient) -> None:
        if (link := self._link) is not None:
            link.core.queue(wire.encode_frame(message))
            link.flush()

    def _send_requests(self) -> None:
        if self._is_attached and not self._is_resuming and (link := self._link) is not None:
            for request in self._requests.take_requests(b""):
                link.core.queue(wire.encode_frame(wire.Submit(request.number, request.data)))
            link.flush()

    def _on_input(self) -> None:
        link = self._link
        if link is None:
            return
        try:
            while link.is_open and (frame := link.core.decoder.next()) is not None:
                self._handle(wire.decode_from_member(frame))
        except WireError as error:
            link.close(f"the member violated the protocol: {error}")
        except _Refused as refused:
            self._on_failure(refused.error)
            link.close(str(refused.error))
        except Exception as error:  # noqa: BLE001  # the mirror can no longer be trusted
            LOG.error("The client has stopped: %s", error)
            self._is_stopping = True
            self._end(error)
            link.close(str(error))

    def _handle(self, message: wire.FromMember) -> None:
        match message:
            case wire.Applied():
                self._mirror.on_applied(message)
            case wire.Ack(number):
                if self._welcome is None:
                    raise WireError("an acknowledgement precedes the welcome")
                self._answers += 1
                self._requests.acknowledge(snapshot.Session(number, self._welcome.registered))
            case wire.ReadOk(number) if number in self._reads:
                self._answers += 1
                self._reads.pop(number)(None)
            case wire.LockNotification(content) if self._welcome is None:
                self._early_notifications.append(content)
            case wire.LockNotification(content):
                self._on_lock_notification(content)
            case wire.Status():
                self._on_member_status(message)
            case wire.SnapshotChunk():
                self._answers += 1
                self._mirror.on_chunk(message)
            case wire.ViewStarted(index, view):
                self._mirror.on_view(index, view)
            case wire.Welcome():
                self._on_welcome(message)
            case wire.Refusal(CsError.MESSAGE_ERROR, reason):  # resending would be refused again
                raise ClusterError(message.code, f"{self.address} has refused a request: {reason}")
            case wire.Refusal(code, reason):
                raise _Refused(ClusterError(code, reason))
        if not self._is_attached and self._welcome and all(self._mirror.followed.values()):
            self._resume(self._welcome)

    def _on_welcome(self, welcome: wire.Welcome) -> None:
        if reason := self._pin.check_id(self.address, welcome.cluster):
            raise _Refused(ConfigError(reason))
        if self._pin.adopt(self.address, welcome.cluster):
            LOG.warning(
                "The cluster at %s has been created again, and data may be lost", self.address
            )
            self._is_session_lost = True
        self._welcome = welcome
        for notification in self._early_notifications:
            self._on_lock_notification(notification)
        for name in [*self._mirror.followed]:
            self._send(wire.Subscribe(name))

    def _resume(self, welcome: wire.Welcome) -> None:
        """Settle the requests of earlier connections, whose results came with the snapshots."""
        requests = self._requests
        if self._is_session_lost:  # the new session may have been registered at the same index
            requests.start_view(snapshot.Session(0, 0))
        requests.start_view(snapshot.Session(welcome.number, welcome.registered))
        self._is_session_lost, self._is_attached, self._is_resuming = False, True, True
        self._timeout_factor = 1
        self._problems.clear()
        self._incompatible.clear()
        waiting = len(requests.pending)
        self._on_event(Synced((), 0))
        self._on_status()
        # The handles have just reopened whatever the cluster had closed or lost. That has to come
        # before their commands, which may take new numbers since no earlier copy can be executed.
        added = [requests.pending.pop() for _ in range(len(requests.pending) - waiting)]
        requests.pending.extendleft(each for each in added if _is_open(each[0]))
        requests.pending.extend(each for each in reversed(added) if not _is_open(each[0]))
        self._is_resuming = False
        self._send_requests()

    def _on_member_status(self, status: wire.Status) -> None:
        if reason := self._pin.check_names(status.cluster_name, status.namespace):
            raise _Refused(ConfigError(reason))
        was_synced, self.status = self.is_synced, status
        if not self._answered.done():
            self._answered.set_result(None)
        if self.is_synced != was_synced:
            self._wake.set()
            self._on_status()

    def _on_failure(self, error: Exception) -> None:
        self._problems[self.address] = getattr(error, "strerror", "") or str(error) or "no answer"
        if isinstance(error, ConfigError):
            self._refusal = ConfigError(f"{self.address}: {error}")
        elif isinstance(error, ClusterError) and error.code in _PERMANENT:
            self._refusal = ClusterError(error.code, f"{self.address}: {error}")
            if error.code is CsError.VERSION:
                self._incompatible.add(self.address)

    def _on_closed(self, reason: str) -> None:
        if not self.is_synced:  # otherwise the member deserves another attempt before it counts
            self._problems[self.address] = reason
        self._link = self._welcome = None
        self._early_notifications = []
        self._is_attached = False
        self._mirror.restart()
        while self._reads:  # the log carries them over to the next connection
            self._requests.submit((b"",), self._reads.popitem()[1])
        self._wake.set()
        self._on_status()
