"""A process group that hides the processes without the key, and the reader of that key.

`SealedGroup` is the asyncio driver of the protocol in `members`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import ClusterError, ConfigError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._os.linux.key_file import MissingKeyFile, next_path, previous_path, read_key_file
from unisono.engine.client.aio.group import Group
from unisono.engine.client.aio.node import Node
from unisono.engine.client.aio.stream import DatagramReceiver
from unisono.engine.values import Batch, BatchEvent, Gap, GroupMember, Reason, Ring, View
from unisono.replication.limits import SEALED_AUTH_TIMEOUT_SECONDS
from unisono.replication.sealed.members import Process, ProvenView, SealedMembers

HALVINGS_MAX: Final = 6
"""How often the authentication timeout can be halved. The minimum of 16 ms fits a few messages."""
NAMED_PROCESSES_MAX: Final = 8


class SealedNode:
    """A replica's node, with no channel that bypasses the seal. Subclasses add `group`."""

    def __init__(self, node: Node) -> None:
        self.node = node

    @property
    def protocol(self) -> str:
        """The IPC protocol of the connection to the ring daemon."""
        return self.node.protocol

    async def _member_name(self) -> str:
        return await self.node._member_name()

    async def _read_host_names(self) -> dict[int, str]:
        return await self.node._read_host_names()

    async def _count_nodes(self) -> int:
        return await self.node._count_nodes()

    async def _watch_pair(self, monitor: Callable[[Path | None], Awaitable[None]]) -> bool:
        return await self.node._watch_pair(monitor)


class SealedGroup(ABC):
    """A process group in which only the members with the key, and their messages, are visible.

    A member that the others have stopped waiting for receives an empty view without quorum, and is
    added again once it has authenticated.
    """

    def __init__(self, group: Group) -> None:
        self._group = group
        group._is_replica = True
        self._on_lost: Callable[[], object] = lambda: None
        group._on_lost = lambda: self._on_lost()  # noqa: PLW0108  # the replica replaces it
        self._members: SealedMembers
        self._visible: tuple[GroupMember, ...] = ()
        """The members of the last view that `batches` has produced."""
        self._unsealed: dict[bytes, bool] = {}
        """The messages to send in the clear, and whether each needs safe delivery."""
        self._changed = asyncio.Event()
        """The event that wakes the task that sends control messages."""
        self._timer: asyncio.TimerHandle | None = None
        self._view_changes = 0
        """The number of views since authentication last completed."""
        self._tasks: list[asyncio.Task[None]] = []
        self.refused = 0
        """The number of messages that failed authentication."""

    @abstractmethod
    def _create_protocol(self) -> SealedMembers:
        """Return the authentication state for a new connection to the ring daemon."""

    def _on_progress(self) -> None:  # noqa: B027  # optional
        """Handle a change of the group's members or of their authentication."""

    def _on_excluded(self, processes: frozenset[Process]) -> None:  # noqa: B027  # optional
        """Report the members, if any, that have had enough time and have not authenticated."""

    async def __aenter__(self) -> Self:
        await self._group.join()
        self._members = self._create_protocol()
        self._spawn(self._send_control_messages())
        return self

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))
        self._tasks[-1].add_done_callback(_raise_error)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._group.__aexit__(kind, error, trace)

    @property
    def me(self) -> GroupMember:
        """This process's identity in the group."""
        return self._group.me

    # -- Sending -----------------------------------------------------------------------------------

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Seal and multicast messages."""
        await self._group.send_many([*map(self._members.seal, payloads)], safe=safe)

    def _open_direct(
        self, name: bytes, me: Process, receiver: DatagramReceiver
    ) -> "_SealedChannel | None":
        """Open the replica's channel for sealed datagrams, if the connection has one."""
        del name, me
        channel = _SealedChannel(self, receiver)
        return channel if self._group._relay.open(channel) else None

    def _send_unsealed(self, message: bytes, *, safe: bool = False) -> None:
        """Queue a message that the subclass's `_receive` handles, unless it is queued already."""
        self._unsealed[message] = safe
        self._changed.set()

    async def _send_control_messages(self) -> None:
        while True:
            message, is_safe = self._members.take(), False
            if message is None and self._unsealed:
                message, is_safe = self._unsealed.popitem()
            if message is None:
                await self._changed.wait()
                self._changed.clear()
                continue
            with suppress(ClusterError, UsageError):  # daemon lost; rejoining restarts the phase
                await self._group.send(message, safe=is_safe)

    # -- Receiving ---------------------------------------------------------------------------------

    async def batches(self) -> AsyncGenerator[BatchEvent, None]:
        """Yield the group's events, with messages decrypted and views filtered."""
        async for event in self._group.batches():
            match event:
                case Batch():
                    for opened in self._open(event):
                        yield opened
                case View():
                    if view := await self._on_view(event):
                        yield self._as_view(view, event.left)
                case Ring():
                    yield event
                    if view := await self._on_ring(event):
                        yield self._as_view(view, {})
                case Gap():
                    self._on_gap()
                    yield event

    async def _on_view(self, event: View) -> ProvenView | None:
        self._view_changes = 0 if self._members.is_complete else self._view_changes + 1
        self._members.prepare_view(event.members)
        self._changed.set()  # the others are waiting for our nonce
        view = self._members.view(event.members, quorate=await self._find_quorum(event.quorate))
        self._on_progress()
        self._arm_auth_timer()
        return view

    async def _find_quorum(self, from_view: bool | None) -> bool | None:
        return from_view

    async def _on_ring(self, ring: Ring) -> ProvenView | None:
        return None

    def _on_gap(self) -> None:
        self._members, self._visible = self._create_protocol(), ()

    def _open(self, batch: Batch) -> list[BatchEvent]:
        events: list[BatchEvent] = []
        messages: list[bytes] = []
        for payload in batch.payloads:
            try:
                result = self._receive(bytes(payload), batch)
            except WireError:
                self.refused += 1
                continue
            if isinstance(result, bytes):
                messages.append(result)
                continue
            self._changed.set()
            self._on_progress()
            if self._timer is None and not self._members.is_complete:
                self._arm_auth_timer()
            if result is not None:
                events.append(Batch(batch.sender, messages, batch.transitional))
                events.append(self._as_view(result, {}))
                messages = []
        return [*events, Batch(batch.sender, messages, batch.transitional)] if messages else events

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        return self._members.receive(payload, batch.sender)

    def _as_view(self, view: ProvenView, reasons: Mapping[GroupMember, Reason]) -> View:
        if self.me not in view.members:
            view = ProvenView(frozenset(), False)
        members = tuple(GroupMember(NodeId(node), Pid(pid)) for node, pid in sorted(view.members))
        previous, self._visible = self._visible, members
        joined = {each: Reason.JOIN for each in members if each not in previous}
        # A member that has only failed to authenticate must not look as if it had exited.
        gone = (each for each in previous if each not in members)
        left = {each: reasons.get(each, Reason.UNDEFINED) for each in gone}
        return View(members, joined, left, view.quorate)

    # -- Unauthenticated members -------------------------------------------------------------------

    def _arm_auth_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # Shrink the timeout, or a process that keeps rejoining could stall the others forever.
        seconds = SEALED_AUTH_TIMEOUT_SECONDS / 2 ** min(self._view_changes, HALVINGS_MAX)
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_auth_timeout)

    def _on_auth_timeout(self) -> None:
        self._timer = None
        if self._members.is_complete:
            self._on_excluded(self._members.unauthenticated)
        else:
            self._members.on_timeout()
            self._changed.set()
            self._arm_auth_timer()


class _SealedChannel:
    """Seals the datagrams between a replica and the ring daemon's relay, in both directions."""

    def __init__(self, group: SealedGroup, receiver: DatagramReceiver) -> None:
        self._group = group
        self._relay = group._group._relay
        self._receiver = receiver
        self.on_batch_end = receiver.on_batch_end
        self.close = self._relay.close

    def send(self, target: Process, datagram: bytes) -> None:
        if sealed := self._group._members.seal_datagram(datagram, target):
            self._relay.send(target, sealed)

    def on_datagram(self, datagram: bytes, sender: Process) -> None:
        group = self._group
        try:
            data = group._members.open_datagram(datagram, sender)
        except WireError:
            group.refused += 1
            return
        if sender in group._visible:
            self._receiver.on_datagram(data, sender)


def describe_exclusion(processes: Iterable[Process]) -> str:
    """Return the warning about members that have not authenticated."""
    names = [f"process {pid} on node {node}" for node, pid in sorted(processes)]
    if len(names) > NAMED_PROCESSES_MAX:
        names[NAMED_PROCESSES_MAX:] = ["..."]
    return f"{', '.join(names)} joined the daemons' group without authenticating and was excluded"


def _raise_error(task: "asyncio.Task[None]") -> None:
    """Re-raise a task's unexpected exception, so that the event loop reports it."""
    if not task.cancelled() and (error := task.exception()) is not None:
        raise error


def read_group_keys(path: Path) -> tuple[bytes, ...]:
    """Return the current key, followed by the next or previous one during a rotation.

    Raises:
        ConfigError: If the key is missing, or a file is invalid or accessible to other users.
    """
    try:
        keys = [_read_key(path)]
    except MissingKeyFile as error:
        hint = f"copy it from another node, or generate it with `unisono auth keygen -k {path}`"
        raise ConfigError(f"{error}: {hint}") from error
    for other in (next_path(path), previous_path(path)):
        with suppress(MissingKeyFile):
            keys.append(_read_key(other))
    return tuple(keys)


def _read_key(path: Path) -> bytes:
    secret = read_key_file(path, AUTHKEY_BYTES_MAX)
    if not AUTHKEY_BYTES_MIN <= len(secret) <= AUTHKEY_BYTES_MAX:
        allowed = f"expected {AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX}"
        raise ConfigError(f"key file {path} has {len(secret)} bytes: {allowed}")
    return secret
