"""The AIS daemons' process group, with encryption and member authentication.

Messages are sealed with the key in `ais.key_file`. Over libqb, where views carry no quorum state,
that state is taken from the quorum service.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Final, Self

from unisono._base.errors import WireError
from unisono._base.holds import FAILURE_DETECTION_SECONDS, default_lease
from unisono._base.levels import Levels
from unisono._os.entropy import random_bytes
from unisono.ais.wire.versions import GROUP_PROTOCOL, LEVELS, PeerVersion
from unisono.engine.client.aio.group import Group
from unisono.engine.client.aio.node import Node
from unisono.engine.client.quorum_watch import QuorumWatch
from unisono.engine.values import Batch, Ring
from unisono.replication.sealed.group import SealedGroup, SealedNode, describe_exclusion
from unisono.replication.sealed.members import Process, ProvenView, SealedMembers

PURPOSE: Final = b"unisono-aisd group protocol %d" % GROUP_PROTOCOL
BOOT_TIME: Final = Struct("<q")
"""The claim in a daemon's proofs."""
QUORUM_MARKER: Final = b"l"
"""The message with which a member gives its quorum update a position in the total order."""
QUORUM_WAIT_SECONDS: Final = 2.0


class AisNode(SealedNode):
    """A wrapper around a `Node` whose groups are sealed, for use by a replica."""

    def __init__(
        self,
        node: Node,
        secrets: Sequence[bytes],
        booted: int,
        record_boot_time: Callable[[int, int], None],
        warn: Callable[[str], None],
        instance: str | None = None,
        on_ring_status: Callable[[bool], None] = lambda is_there: None,
        levels: Levels = LEVELS,
    ) -> None:
        """Wrap a node.

        Args:
            node: The connection to the ring daemon.
            secrets: The group keys. The first is used for sending.
            booted: This host's boot time, in nanoseconds since the epoch.
            record_boot_time: Called with the ID and boot time of each authenticated node.
            warn: Called with warnings for the log.
            instance: The ring daemon's instance directory.
            on_ring_status: Called with False as soon as the ring daemon appears to be lost, and
                with True if that was a false alarm.
            levels: The format levels that this daemon supports.
        """
        super().__init__(node)
        self.secrets = secrets
        self.booted = booted
        self.record_boot_time = record_boot_time
        self.warn = warn
        self.instance = instance
        self.on_ring_status = on_ring_status
        self.version = PeerVersion(GROUP_PROTOCOL, levels)
        self.mismatches: list[str] = []
        """A description of each daemon in the group whose versions are incompatible with ours."""
        self.releases: dict[int, str] = {}
        """The release of the daemon on each node of the group."""

    async def read_stall_timeout(self) -> float:
        """Return the seconds within which a working ring delivers a message despite a failure."""
        seconds = await self.node._failure_detection_seconds()
        return default_lease(seconds or FAILURE_DETECTION_SECONDS)

    def group(self, name: str | bytes, *, rings: bool) -> SealedGroup:
        """Return the sealed group with this name, without joining it."""
        return _AisGroup(self, self.node.group(name, rings=rings))


class _AisGroup(SealedGroup):
    """Adds versions, boot times and quorum over libqb to the sealed group."""

    def __init__(self, owner: AisNode, group: Group) -> None:
        super().__init__(group)
        self._owner = owner
        self._ring = 0
        self._quorum = QuorumWatch(owner.instance, self._on_quorum_change)
        self._queries_quorum = owner.protocol == "qb"
        """Whether quorum must be queried separately, because views do not include it."""
        self._is_lost = False
        """Whether the ring daemon appears to be lost, although the group has not noticed yet."""
        self._quorum_changed = asyncio.Event()
        self._mismatches: dict[Process, str] = {}

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self._spawn(self._quorum.run())
        return self

    def _create_protocol(self) -> SealedMembers:
        owner = self._owner
        return SealedMembers(
            owner.secrets, PURPOSE, self.me, random_bytes, hello=owner.version.encode(),
            claim=BOOT_TIME.pack(owner.booted), on_claim=self._on_claim,
        )  # fmt: skip

    def _on_claim(self, sender: Process, claim: bytes) -> None:
        if len(claim) != BOOT_TIME.size:
            raise WireError(f"invalid boot time of {len(claim)} bytes: expected {BOOT_TIME.size}")
        self._owner.record_boot_time(sender[0], *BOOT_TIME.unpack(claim))

    async def _on_ring(self, ring: Ring) -> ProvenView | None:
        self._ring = ring.ring_id.seq
        return await self._refresh_quorum() if self._queries_quorum else None

    def _on_gap(self) -> None:
        super()._on_gap()
        self._is_lost = False

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if payload != QUORUM_MARKER:
            return super()._receive(payload, batch)
        if batch.sender != self.me:
            return None
        if self._is_lost and not batch.transitional:
            self._is_lost = False  # false alarm: the group is still connected
            self._owner.on_ring_status(True)
        # The quorum service may already have reported a ring that the group has yet to deliver.
        if not self._queries_quorum or not self._quorum.is_known(self._ring):
            return None
        quorate = self._quorum.is_quorate(self._ring)
        return self._members.view(self._members.all_members, quorate=quorate)

    # -- Unauthenticated members -------------------------------------------------------------------

    def _on_progress(self) -> None:
        owner = self._owner
        owner.releases, self._mismatches = {}, {}
        for (node, pid), hello in sorted(self._members.hellos.items()):
            if peer := PeerVersion.decode(hello):
                owner.releases[node] = peer.release
                if mismatch := owner.version.find_mismatch(peer, node):
                    self._mismatches[node, pid] = mismatch
        current = sorted(set(self._mismatches.values()))
        for mismatch in current:
            if mismatch not in owner.mismatches:
                owner.warn(mismatch)
        owner.mismatches = current

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        if unexplained := processes - self._mismatches.keys():
            self._owner.warn(
                f"{describe_exclusion(unexplained)}; if it is a daemon, check that its "
                "ais.key_file and `node` sections match the others'"
            )

    # -- Quorum over libqb -------------------------------------------------------------------------

    async def _find_quorum(self, from_view: bool | None) -> bool:
        if from_view is not None:
            return from_view
        with suppress(TimeoutError):
            async with asyncio.timeout(QUORUM_WAIT_SECONDS):
                while not self._quorum.is_known(self._ring):
                    self._quorum_changed.clear()
                    await self._quorum_changed.wait()
        return self._quorum.is_quorate(self._ring)

    async def _refresh_quorum(self) -> ProvenView | None:
        is_quorate = await self._find_quorum(None)
        return self._members.view(self._members.all_members, quorate=is_quorate)

    def _on_quorum_change(self) -> None:
        self._quorum_changed.set()
        if not self._quorum.has_notification:
            self._is_lost = True
            self._owner.on_ring_status(False)
        elif self._is_lost or self._queries_quorum:
            self._send_unsealed(QUORUM_MARKER, safe=True)
