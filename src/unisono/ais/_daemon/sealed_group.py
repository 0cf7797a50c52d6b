"""Sealed group: the process group of the AIS daemons, which nobody else can take part in.

CPG lets everybody into a group who may connect to the ring's daemon, so each message is sealed with
the key of `ais.key_file`, and members without it are left out of every view.

Interface:   `SealedNode` is to `unisono.replicate` what a `unisono.Node` is.
Invariants:  a replica sees only messages and members that have the key; over libqb it hears of
             quorum from the service that knows it.
See also:    `sealed_members` for how members prove themselves.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Self

import unisono
from unisono._base.errors import ClusterError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Batch, BatchEvent, Gap, Member, Ring, View
from unisono._client.quorum_watch import QuorumWatch
from unisono._linux.entropy import random_bytes
from unisono.ais._daemon.proven_members import ProvenView
from unisono.ais._daemon.sealed_members import SealedMembers
from unisono.ais._limits import AIS_STRANGER_SECONDS

HALVINGS_MAX: Final = 6
"""Of the time that members have: then it is 16 ms, in which the ring carries some messages."""
LOOK: Final = b"l"
"""A member has news about quorum, and gives itself a place in the order for them."""
VERDICT_SECONDS_MAX: Final = 2.0


class SealedNode:
    """The ring's daemon, as `unisono.replicate` needs it."""

    def __init__(
        self,
        node: unisono.Node,
        secrets: Sequence[bytes],
        booted: int,
        learn: Callable[[int, int], None],
        tell: Callable[[str], None],
        instance: str | None = None,
        found: Callable[[bool], None] = lambda is_there: None,
    ) -> None:
        """`learn` hears when a node was booted; `tell` takes warnings; `instance`: of the ring.
        `found` hears at once when the ring's daemon is lost, and if that was not true.
        """
        self.node = node
        self.secrets = secrets
        self.booted = booted
        self.learn = learn
        self.tell = tell
        self.instance = instance
        self.found = found
        self.is_certain = False
        """Whether all members of the group have the message that is being delivered."""

    async def status(self) -> dict[str, Any]:
        """As `Node.status`."""
        return await self.node.status()

    def group(self, name: str | bytes, *, rings: bool) -> "SealedGroup":
        """The group of this name."""
        return SealedGroup(self, self.node.group(name, rings=rings))


class SealedGroup:
    """The group as if only daemons with the key were in it."""

    def __init__(self, owner: SealedNode, group: unisono.Group) -> None:
        self._owner = owner
        self._group = group
        self._members: SealedMembers
        self._ring = 0
        self._quorum = QuorumWatch(owner.instance, self._on_verdict)
        self._asks_quorum = owner.node.protocol == "qb"
        """Whether views do not tell it."""
        self._is_lost = False
        """The ring's daemon was lost, and the group has not yet noticed."""
        self._verdict = asyncio.Event()
        self._must_look = False
        self._changed = asyncio.Event()
        """There may be something to send beside the replica's messages."""
        self._timer: asyncio.TimerHandle | None = None
        self._interruptions = 0
        """How many views have come since it was clear who belongs to the group."""
        self._tasks: list[asyncio.Task[None]] = []
        self.refused = 0
        """Messages of others."""

    async def __aenter__(self) -> Self:
        await self._group.join()
        self._members = self._begin()
        works = (self._speak(), self._quorum.run())
        self._tasks = [asyncio.create_task(each) for each in works]
        for task in self._tasks:
            task.add_done_callback(_raise_error)
        return self

    def _begin(self) -> SealedMembers:
        owner = self._owner
        return SealedMembers(owner.secrets, self.me, owner.booted, owner.learn, random_bytes)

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
    def me(self) -> Member:
        """This process."""
        return self._group.me

    # -- sending -----------------------------------------------------------------------------------

    async def send(self, data: bytes) -> None:
        """As `Group.send`."""
        await self._group.send(self._members.seal(data))

    async def send_many(self, payloads: Sequence[bytes]) -> None:
        """As `Group.send_many`, but safe: who applies an operation knows that all have it."""
        sealed = [self._members.seal(each) for each in payloads]
        await self._group.send_many(sealed, safe=not self._asks_quorum)

    async def commit(self, data: bytes) -> None:
        """As `Group.commit`."""
        await self._group.commit(self._members.seal(data))

    async def _speak(self) -> None:
        while True:
            message = self._members.take()
            if message is None and self._must_look:
                self._must_look = False
                message = LOOK
            if message is None:
                await self._changed.wait()
                self._changed.clear()
                continue
            with suppress(ClusterError, UsageError):  # the daemon is lost: a phase will begin
                await self._group.send(message)

    # -- receiving ---------------------------------------------------------------------------------

    async def batches(self) -> AsyncGenerator[BatchEvent, None]:
        """As `Group.batches`."""
        async for event in self._group.batches():
            match event:
                case Batch():
                    self._owner.is_certain = not (event.transitional or self._asks_quorum)
                    for opened in self._open(event):
                        yield opened
                case View(members=members, quorate=quorate):
                    is_clear = self._members.is_complete
                    self._interruptions = 0 if is_clear else self._interruptions + 1
                    self._members.meet(members)
                    self._changed.set()  # the others wait for what it has to say
                    is_quorate = await self._find_quorum(quorate)
                    if view := self._members.view(members, quorate=is_quorate):
                        yield self._as_view(view)
                    self._watch_strangers()
                case Ring(ring_id=ring_id):
                    self._ring = ring_id.seq
                    yield event
                    if self._asks_quorum and (view := await self._look_again()):
                        yield self._as_view(view)
                case Gap():
                    self._members = self._begin()
                    self._is_lost = False
                    yield event

    def _open(self, batch: Batch) -> list[BatchEvent]:
        found: list[BatchEvent] = []
        messages: list[bytes] = []
        for payload in batch.payloads:
            try:
                news = self._receive(bytes(payload), batch.sender)
            except WireError:
                self.refused += 1
                continue
            if isinstance(news, bytes):
                messages.append(news)
                continue
            self._changed.set()
            if self._timer is None and not self._members.is_complete:
                self._watch_strangers()
            if news is not None:
                found += [Batch(batch.sender, messages, batch.transitional), self._as_view(news)]
                messages = []
        return [*found, Batch(batch.sender, messages, batch.transitional)] if messages else found

    def _receive(self, payload: bytes, sender: Member) -> bytes | ProvenView | None:
        if payload != LOOK:
            return self._members.receive(payload, sender)
        if sender != self.me:
            return None
        if self._is_lost:
            self._is_lost = False  # the group has never lost it
            self._owner.found(True)
        if not self._asks_quorum:
            return None
        quorate = self._quorum.is_quorate(self._ring)
        return self._members.view(self._members.everybody, quorate=quorate)

    def _as_view(self, view: ProvenView) -> View:
        if self.me not in view.members:  # it was too slow, and will be added
            return View((), {}, {}, False)
        members = tuple(Member(NodeId(node), Pid(pid)) for node, pid in sorted(view.members))
        return View(members, {}, {}, view.quorate)

    # -- strangers ---------------------------------------------------------------------------------

    def _watch_strangers(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # Who joins again and again would else keep all others waiting.
        seconds = AIS_STRANGER_SECONDS / 2 ** min(self._interruptions, HALVINGS_MAX)
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_time)

    def _on_time(self) -> None:
        self._timer = None
        if not self._members.is_complete:
            self._members.hurry()
            self._changed.set()
            self._watch_strangers()
        elif strangers := self._members.strangers:
            who = ", ".join(f"process {pid} on node {node}" for node, pid in sorted(strangers))
            text = "in the daemons' group without its key, and left out: find out what it is"
            hint = "a daemon needs the ais.key_file and the sections `node` that others have"
            self._owner.tell(f"{who}: {text}; {hint}")

    # -- quorum, where the group does not tell -----------------------------------------------------

    async def _find_quorum(self, told: bool | None) -> bool:
        if told is not None:
            return told
        with suppress(TimeoutError):
            async with asyncio.timeout(VERDICT_SECONDS_MAX):
                while not self._quorum.is_known(self._ring):
                    self._verdict.clear()
                    await self._verdict.wait()
        return self._quorum.is_quorate(self._ring)

    async def _look_again(self) -> ProvenView | None:
        is_quorate = await self._find_quorum(None)
        return self._members.view(self._members.everybody, quorate=is_quorate)

    def _on_verdict(self) -> None:
        self._verdict.set()
        if not self._quorum.is_there:
            self._is_lost = True
            self._owner.found(False)
            return
        if self._is_lost or self._asks_quorum:
            self._must_look = True
            self._changed.set()


def _raise_error(task: "asyncio.Task[None]") -> None:
    """Let the loop tell of an error that nobody foresaw."""
    if not task.cancelled() and (error := task.exception()) is not None:
        raise error
