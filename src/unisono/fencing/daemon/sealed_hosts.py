"""The host daemons' two process groups, sealed with the key in `cluster.key_file`.

The records' group carries the replicated log and the markers of the `RingBarrier`. A daemon joins
the versions' group first, to learn whether it is compatible with the others. There it also
announces its `GuestKeys`.
"""

from __future__ import annotations

import asyncio
import hmac
import os
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from unisono._base.errors import ClusterError, CommitUnknown, UsageError
from unisono._base.ids import default_host_name
from unisono._base.levels import common
from unisono.engine.values import Batch, Gap, Ring, View
from unisono.fencing.core.admission import Key
from unisono.fencing.core.schema import (
    ListenerSettings,
    MulticastSettings,
    SignedSettings,
    TcpSettings,
)
from unisono.fencing.core.versions import HostVersion, Roster
from unisono.fencing.daemon.waiting import wait_until_set
from unisono.fencing.wire.protocol import HASH_NAMES
from unisono.replication.host import Host
from unisono.replication.limits import SEALED_AUTH_TIMEOUT_SECONDS
from unisono.replication.sealed.group import SealedGroup
from unisono.replication.sealed.members import Process, ProvenView

GROUP_PURPOSE: Final = b"unisono-fenced group "
"""Followed by the group's name, this separates its keys from all other uses of the key file."""
GUEST_KEYS_PURPOSE: Final = b"unisono-fenced guest key "
VERSIONS_SUFFIX: Final = b"/versions"
PREFIX_BYTES_MAX: Final = 100
"""How much of the name of the records' group is used, so that the suffix always fits."""
MARKER: Final = b"b"
"""The type byte of a marker, which is not sealed: a daemon accepts only its own."""
FINGERPRINT_BYTES: Final = 8
SETTLE_SECONDS_MAX: Final = 3 * SEALED_AUTH_TIMEOUT_SECONDS
"""How long a daemon waits for the others' announcements. One that hangs sends none."""


class RecordsGroup(SealedGroup):
    """The group that replicates the records.

    After rings have merged, it sends nothing until the daemons have authenticated. Each side would
    otherwise commit on its own, with the quorum of the whole ring.
    """

    def __init__(self, host: Host, name: str) -> None:
        super().__init__(host, name, GROUP_PURPOSE + os.fsencode(name))
        self.barrier = RingBarrier(partial(self._send_unsealed, safe=True))
        self.excluded: frozenset[Process] = frozenset()
        """The members that have failed to authenticate in time."""
        self._may_send = asyncio.Event()

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Seal and multicast messages, once the daemons have authenticated."""
        await self._may_send.wait()
        await super().send_many(payloads, safe=safe)

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if not payload.startswith(MARKER):
            return super()._receive(payload, batch)
        if batch.sender == self.me and not batch.transitional:
            self.barrier.on_marker(payload)
        return None

    async def _on_ring(self, ring: Ring) -> None:
        self.barrier.resend()  # a reconnection also reports the ring
        if not self._members.is_complete:
            self._may_send.clear()

    def _on_progress(self) -> None:
        self.excluded &= self._members.unauthenticated
        if self._members.is_complete:
            self._may_send.set()

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        self.excluded = processes


class RingBarrier:
    """Proof that this daemon's knowledge of the ring and its quorum is current.

    A commit is no such proof. The log bypasses the ring, so the daemons of a view can commit while
    the other nodes exclude them, and a daemon that is alone needs no message at all. A marker with
    safe delivery returns only if the whole ring has received it, and after all earlier events of
    the group.

    At most one marker is in flight. The callers that arrive meanwhile share the next.
    """

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._returned = self._requested = 0
        self._is_closed = False
        self._changed = asyncio.Event()

    def request(self) -> int:
        """Return the number of a marker that will be sent no earlier than now."""
        is_idle = self._requested == self._returned
        self._requested = self._returned + (1 if is_idle else 2)
        if is_idle:
            self.resend()
        return self._requested

    async def wait(self, number: int) -> None:
        """Wait until a marker has returned. Raises CommitUnknown after `close`."""
        while self._returned < number:
            if self._is_closed:
                raise CommitUnknown("this daemon left the group before the ring had responded")
            self._changed.clear()
            await self._changed.wait()

    def resend(self) -> None:
        """Send the marker that is awaited, if any."""
        if self._requested > self._returned:
            self._send(self._next_marker())

    def on_marker(self, marker: bytes) -> None:
        """Handle this daemon's own marker, delivered in a regular configuration."""
        if marker == self._next_marker():
            self._returned += 1
            self._changed.set()
            self.resend()

    def close(self) -> None:
        """Fail all current and future waits."""
        self._is_closed = True
        self._changed.set()

    def _next_marker(self) -> bytes:
        return MARKER + b"%d" % (self._returned + 1)


@asynccontextmanager
async def exchange_versions(
    group: VersionsGroup,
    roster: Roster,
    guest_keys: GuestKeys,
    on_change: Callable[[], None],
) -> AsyncGenerator[None, None]:
    """Keep `roster` and `guest_keys` current by taking part in `group` during the block."""
    is_settled = asyncio.Event()

    async def announce() -> None:
        while await guest_keys.is_stale.wait():
            guest_keys.is_stale.clear()
            with suppress(ClusterError, UsageError):  # the view after a reconnection repeats it
                await group.send_many([guest_keys.encode()])

    async def receive() -> None:
        async for event in group.batches():
            match event:
                case View(members=members):
                    roster.on_view(members)
                    guest_keys.on_view([each.node_id for each in members], group.keys.secrets)
                    for member in members:
                        roster.on_announcement(member.node_id, group.versions[member])
                case Batch(sender=sender, payloads=[*_, latest]):
                    guest_keys.on_announcement(sender.node_id, bytes(latest))
                    continue
                case Gap():
                    roster.on_view(())
            if roster.is_settled:
                is_settled.set()
            on_change()

    roster.on_view(())
    try:
        async with group, asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(each()) for each in (receive, announce)]
            await wait_until_set(is_settled, SETTLE_SECONDS_MAX)
            yield
            for task in running:
                task.cancel()
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None


class VersionsGroup(SealedGroup):
    """Announces this daemon's version to the other hosts, and collects theirs.

    The announcement that counts is the claim in a daemon's proof. Each daemon also sends it in the
    clear, so that releases which cannot authenticate each other can still name the mismatch.

    The group's sealed messages are the announcements of `GuestKeys`, which older releases ignore.
    """

    def __init__(self, host: Host, records_group: str, own: HostVersion) -> None:
        name = os.fsencode(records_group)[:PREFIX_BYTES_MAX] + VERSIONS_SUFFIX
        super().__init__(host, name, GROUP_PURPOSE + name, rings=False, claim=own.encode())
        self._own = own
        self.versions: dict[Process, HostVersion] = {}
        """The authenticated announcements."""
        self.mismatches: dict[Process, str] = {}
        """The processes that claim to be incompatible daemons. Use this for diagnostics only."""

    def _on_gap(self) -> None:
        super()._on_gap()
        self.versions.clear()
        self.mismatches.clear()

    def _on_claim(self, sender: Process, claim: bytes) -> None:
        self.versions[sender] = HostVersion.decode(claim)

    async def _on_view(self, event: View) -> ProvenView | None:
        for member in {*self.versions, *self.mismatches}.difference(event.members):
            self.versions.pop(member, None)
            self.mismatches.pop(member, None)
        if event.joined:
            self._send_unsealed(self._own.encode())
        return await super()._on_view(event)

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if not payload.startswith(b"["):
            return super()._receive(payload, batch)
        peer, sender = HostVersion.decode(payload), batch.sender
        if sender in self._members.all_members and not common([peer.levels, self._own.levels]):
            name = f"unisono-fenced on node {sender.node_id}"
            self.mismatches[sender] = self._own.describe_mismatch(name, peer)
        return None


class GuestKeys:
    """Compares the requests that the hosts accept from their guests, by fingerprints.

    Any host answers for all VMs, so a key or an address that only one host has works until it dies.
    """

    def __init__(self) -> None:
        self.is_stale = asyncio.Event()
        """Set while the other hosts need a new announcement."""
        self._own: list[tuple[str, bytes]] = []
        self._host_keys: Sequence[bytes] = ()
        self._announced: dict[int, list[tuple[str, set[bytes]]] | None] = {}

    def configure(
        self, listeners: Sequence[ListenerSettings], keys: Mapping[str, Sequence[Key]]
    ) -> None:
        """Set this host's listeners, and their keys by name."""
        signed = [each for each in listeners if isinstance(each, SignedSettings)]
        self._own = [(_describe(each), key.secret) for each in signed for key in keys[each.name]]
        self.is_stale.set()

    def on_view(self, nodes: Collection[int], host_keys: Sequence[bytes]) -> None:
        """Start a new comparison among `nodes`, which have authenticated with `host_keys`."""
        self._announced, self._host_keys = dict.fromkeys(nodes), host_keys
        self.is_stale.set()

    def encode(self) -> bytes:
        """Return the announcement.

        It has a fingerprint under each of the hosts' keys, because during a rotation two hosts may
        have only one of those in common.
        """
        rows = [
            (listener, [_fingerprint(each, listener, secret) for each in self._host_keys])
            for listener, secret in self._own
        ]
        return msgspec.json.encode(rows)

    def on_announcement(self, node: int, data: bytes) -> None:
        """Record another host's result of `encode`, or this one's."""
        with suppress(msgspec.DecodeError):  # that of a later release
            self._announced[node] = msgspec.json.decode(data, type=list[tuple[str, set[bytes]]])

    def describe_difference(self, names: Mapping[int, str]) -> str:
        """Return a warning if only one of the hosts accepts some request, or else ""."""
        if len(self._announced) < 2 or None in self._announced.values():
            return ""
        hosts = {node: rows or [] for node, rows in sorted(self._announced.items())}
        found = []
        for node, rows in hosts.items():
            others = {x for other in hosts.keys() - {node} for _, row in hosts[other] for x in row}
            name = names.get(node) or default_host_name(node)
            found += [f"{name} ({listener})" for listener, row in rows if others.isdisjoint(row)]
        if not found:
            return ""
        return (
            "the hosts' guest keys or listeners differ: give all hosts the same key files and "
            "listener settings, and reload unisono-fenced. Until then, some requests depend on a "
            f"single host and will fail if it dies: {', '.join(dict.fromkeys(found))}"
        )


def _describe(listener: SignedSettings) -> str:
    """Return what a request must match, apart from the key. Each host has its own TCP endpoint."""
    transport = "tcp" if isinstance(listener, TcpSettings) else f"vsock port {listener.port}"
    if isinstance(listener, MulticastSettings):
        transport = f"multicast {listener.address} port {listener.port}"
    hashes = HASH_NAMES[listener.hash_type_min], HASH_NAMES[listener.auth_type]
    return "{}, hash {}, auth {}".format(transport, *hashes)


def _fingerprint(host_key: bytes, listener: str, secret: bytes) -> bytes:
    """Return a value against which no guess of `secret` can be tested without the hosts' key."""
    message = GUEST_KEYS_PURPOSE + listener.encode() + b"\0" + secret
    return hmac.digest(host_key, message, "sha256")[:FINGERPRINT_BYTES]
