"""Process groups that hide the processes without the host's key.

`SealedGroup` is the asyncio driver of the protocol in `members`, and each service derives its own
group from it. `MembersGroup` is that of the store. `QuorumGroup` adds the ring's quorum to views
that lack it.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import (
    AsyncGenerator,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Self

from unisono._base.conditions import Code, Condition
from unisono._base.errors import ClusterError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._os.entropy import random_bytes
from unisono.engine.client.aio.stream import DatagramReceiver
from unisono.engine.values import Batch, BatchEvent, Gap, GroupMember, Reason, Ring, View
from unisono.replication.envelope import SEALED_HELLO
from unisono.replication.host import Host
from unisono.replication.limits import SEALED_AUTH_TIMEOUT_SECONDS
from unisono.replication.sealed.key_switch import READY, KeySwitch, encode_ready
from unisono.replication.sealed.members import Process, ProvenView, SealedMembers

LOG: Final = logging.getLogger("unisono")
HALVINGS_MAX: Final = 6
"""How often the authentication timeout can be halved. The minimum of 16 ms fits a few messages."""
NAMED_PROCESSES_MAX: Final = 8
MEMBERS_PURPOSE: Final = b"unisono member group "
"""Followed by the group's name, this separates its keys from all other uses of the key file."""
QUORUM_MARKER: Final = b"l"
"""The message with which a member gives its quorum update a position in the total order."""
QUORUM_WAIT_SECONDS: Final = 2.0


class SealedGroup:
    """A process group in which only the members with the key, and their messages, are visible.

    A member that the others have stopped waiting for receives an empty view without quorum, and is
    added again once it has authenticated. No channel bypasses the seal.
    """

    def __init__(
        self,
        host: Host,
        name: str | bytes,
        purpose: bytes,
        *,
        rings: bool = True,
        hello: bytes = b"",
        claim: bytes = b"",
    ) -> None:
        """Prepare a group on a host with keys. See `SealedMembers` and `Node.group`."""
        assert host.keys is not None
        self.host = host
        self.keys = host.keys
        self.keys.is_shared = True
        self._key_switch = KeySwitch()
        self._ready_key = b""
        """The key for which this member has last said that it is ready."""
        self._purpose, self._hello, self._claim = purpose, hello, claim
        self._group = group = host.node.group(name, rings=rings)
        self.name = group.name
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

    def _create_protocol(self) -> SealedMembers:
        """Return the authentication state for a new connection to the ring daemon."""
        return SealedMembers(
            self.keys.secrets, self._purpose, self.me, random_bytes,
            hello=self._hello, claim=self._claim, on_claim=self._on_claim,
        )  # fmt: skip

    def _on_claim(self, sender: Process, claim: bytes) -> None:
        """Handle a member's authenticated claim. This may raise WireError to refuse it."""

    def _on_progress(self) -> None:
        """Handle a change of the group's members or of their authentication."""

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        """Report the members, if any, that have had enough time and have not authenticated."""

    async def __aenter__(self) -> Self:
        await self._group.join()
        self._members = self._create_protocol()
        self._spawn(self._send_control_messages())
        self._spawn(self.keys.poll())
        self.keys.on_change.append(self._rotate)
        self.keys.on_stored.append(self._announce_stored_key)
        return self

    def _announce_stored_key(self) -> None:
        key = self.keys.ready_key
        # The members that have yet to switch still count on one that has.
        has_switched = not key and self._ready_key == self.keys.secrets[0]
        if key != self._ready_key and not has_switched:
            self._unsealed.pop(encode_ready(self._ready_key), None)
            self._ready_key = key
            self._send_unsealed(encode_ready(key))

    def _switch_key_if_agreed(self) -> None:
        key = self.keys.ready_key
        if key and self._key_switch.is_agreed(key, self._members.find_users(key)):
            self.keys.switch()

    def _rotate(self) -> None:
        self._members.rotate(self.keys.secrets)
        self._changed.set()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))
        self._tasks[-1].add_done_callback(_raise_error)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.keys.on_change.remove(self._rotate)
        self.keys.on_stored.remove(self._announce_stored_key)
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

    def _open_direct(self, receiver: DatagramReceiver) -> _SealedChannel | None:
        """Open the replica's channel for sealed datagrams, if the connection has one."""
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
        if event.joined:  # a new process may have a newer key
            await self.keys.refresh()
            self._members.rekey(self.keys.secrets)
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
            self._switch_key_if_agreed()
        return [*events, Batch(batch.sender, messages, batch.transitional)] if messages else events

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if not payload.startswith(READY):
            return self._members.receive(payload, batch.sender)
        self._key_switch.on_ready(batch.sender, payload)
        return None

    def _as_view(self, view: ProvenView, reasons: Mapping[GroupMember, Reason]) -> View:
        members = tuple(GroupMember(NodeId(node), Pid(pid)) for node, pid in sorted(view.members))
        previous, self._visible = self._visible, members
        self._key_switch.on_view(view.members)
        if self.keys.ready_key:  # new members have not heard it
            self._send_unsealed(encode_ready(self.keys.ready_key))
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
            self._key_switch.on_strangers(self._members.unauthenticated)
            self._switch_key_if_agreed()
        else:
            self._members.on_timeout()
            self._changed.set()
            self._arm_auth_timer()


class MembersGroup(SealedGroup):
    """Keeps a daemon's other users out of the log of the store's members on its ring."""

    def __init__(
        self, host: Host, name: str | bytes, has_store: Callable[[], bool] = lambda: True
    ) -> None:
        """Prepare the group. Replicas without a key stop once they hear that it is sealed.

        They hear that only if `has_store` returns True. Otherwise, a member that replaces a lost
        one would stop a whole store that runs without a key.
        """
        super().__init__(host, name, MEMBERS_PURPOSE + os.fsencode(name))
        self._has_store = has_store
        self._reported: frozenset[Process] = frozenset()

    def _create_protocol(self) -> SealedMembers:
        self._hello = SEALED_HELLO if self._has_store() else b""
        return super()._create_protocol()

    def announce(self) -> None:
        """Stop the replicas without a key, now that this one has joined a store."""
        self._members.set_hello(SEALED_HELLO)
        self._changed.set()

    def explain_strangers(self) -> Condition | None:
        """Return what to do about the processes that lack this member's key, if there are any."""
        if not self._reported or not (strangers := self._reported & self._members.unauthenticated):
            return None
        has_key = strangers & self._members.hellos.keys()
        return Condition(Code.KEY_DIFFERS if has_key else Code.PEERS_WITHOUT_KEY)

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        if new := processes - self._reported:
            LOG.warning("%s; all members need the same key", describe_exclusion(new))
        self._reported = processes


class QuorumGroup(SealedGroup):
    """A sealed group whose views always report quorum, and which notices a lost daemon early.

    Over libqb, the quorum comes from the quorum service. A change that no new ring accompanies
    takes effect when this member's marker returns, which gives it a position in the total order.
    """

    def __init__(
        self, host: Host, name: str | bytes, purpose: bytes, *, hello: bytes, claim: bytes
    ) -> None:
        super().__init__(host, name, purpose, hello=hello, claim=claim)
        self.on_ring_status: Callable[[bool], None] = lambda is_there: None
        """Called with False as soon as the daemon appears lost, and with True if it was not."""
        self._ring = 0
        self._is_lost = False
        """Whether the ring daemon appears to be lost, although the group has not noticed yet."""
        self._quorum_changed = asyncio.Event()

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self._spawn(self.host.watch_quorum(self._on_quorum_change, always=True))
        return self

    def _on_quorum_change(self) -> None:
        self._quorum_changed.set()
        if not self.host.quorum.has_notification:
            self._is_lost = True
            self.on_ring_status(False)
        elif self._is_lost or self.host.uses_libqb:
            self._send_unsealed(QUORUM_MARKER, safe=True)

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if payload != QUORUM_MARKER:
            return super()._receive(payload, batch)
        if batch.sender != self.me:
            return None
        if self._is_lost and not batch.transitional:
            self._is_lost = False  # false alarm: the group is still connected
            self.on_ring_status(True)
        # The quorum service may already have reported a ring that the group has yet to deliver.
        if not self.host.uses_libqb or (quorate := self.host.find_quorum(self._ring)) is None:
            return None
        return self._members.view(self._members.all_members, quorate=quorate)

    async def _on_ring(self, ring: Ring) -> ProvenView | None:
        self._ring = ring.ring_id.seq
        if not self.host.uses_libqb:
            return None
        quorate = await self._find_quorum(None)
        return self._members.view(self._members.all_members, quorate=quorate)

    async def _find_quorum(self, from_view: bool | None) -> bool:
        if from_view is not None:
            return from_view
        with suppress(TimeoutError):
            async with asyncio.timeout(QUORUM_WAIT_SECONDS):
                while self.host.find_quorum(self._ring) is None:
                    self._quorum_changed.clear()
                    await self._quorum_changed.wait()
        return bool(self.host.find_quorum(self._ring))

    def _on_gap(self) -> None:
        super()._on_gap()
        self._is_lost = False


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
            return
        if sender in group._visible:
            self._receiver.on_datagram(data, sender)


def describe_exclusion(processes: Iterable[Process]) -> str:
    """Return the warning about members that have not authenticated."""
    names = [f"process {pid} on node {node}" for node, pid in sorted(processes)]
    if len(names) > NAMED_PROCESSES_MAX:
        names[NAMED_PROCESSES_MAX:] = ["..."]
    return f"{', '.join(names)} joined the daemons' group without authenticating and was excluded"


def _raise_error(task: asyncio.Task[None]) -> None:
    """Re-raise a task's unexpected exception, so that the event loop reports it."""
    if not task.cancelled() and (error := task.exception()) is not None:
        raise error
