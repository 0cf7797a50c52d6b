"""Tells the other hosts which VMs this one has, and asks them before it vouches for one.

A host that has had the VM must reply or be unreachable. If it is up and silent, it may have started
the VM while its daemon was down. Any other host may object, but is not required to reply.

`ReportExchange` runs this protocol between hosts without cluster mode. `ReportChannel` carries its
datagrams, whichever listeners the hosts have.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from unisono._base.limits import READS_PER_WAKE_UP_MAX, SOCKET_BUFFER_BYTES
from unisono._os.linux.interfaces import local_addresses
from unisono._os.linux.sockets import grow_buffers, join_group, open_udp, send_to_group
from unisono._os.peer_guard import PeerGuard
from unisono.fencing.core.admission import DropReason, RateLimiter
from unisono.fencing.core.last_runs import (
    ENTRIES_MAX,
    NONCE_BYTES,
    REPORT_BYTES_MAX,
    LastRun,
    LastRuns,
    Presence,
    Report,
    ReportEntry,
    ReportKind,
    Signer,
    decode_report,
    derive_secrets,
    digest_datagram,
    make_tag,
)
from unisono.fencing.core.schema import ListenerSettings, MulticastSettings, TcpSettings
from unisono.fencing.daemon.interfaces import numeric_host
from unisono.fencing.daemon.reachability import is_reachable
from unisono.fencing.daemon.state_files import LAST_RUNS_FILE
from unisono.fencing.limits import FENCING_HOSTS_MAX

PORT: Final = 1229
ALL_HOSTS: Final = "224.0.0.1"
ALL_NODES: Final = "ff02::1"
REPEAT_SECONDS: Final = 10.0
"""Interval between reports of all VMs, which repair the loss of earlier ones."""
SILENCE_SECONDS: Final = 2.5 * REPEAT_SECONDS
QUERY_SECONDS: Final = 0.25
QUERY_ATTEMPTS: Final = 4
PROBE_VALID_SECONDS: Final = 2.0
"""How long a host counts as unreachable, so that a request is not delayed before and after its
callback."""
SOURCE_RATE: Final = 500
DATAGRAMS_MAX: Final = 512
"""Maximum number of queries that await a scan, and of datagrams remembered as duplicates."""
KEYS_MAX: Final = 16
"""Maximum number of keys that identify a VM by name, so that a query fits in one datagram."""
_HOST: Final = ""
"""The identity of an entry without a VM, by which hosts with the same key recognise each other."""
_MUTE: Final = (
    "the host at {} has had it too, and is up but does not reply: start its unisono-fenced or, if "
    f"it was reinstalled or removed, delete {LAST_RUNS_FILE} from state_dir while this daemon is "
    "stopped"
)


class _Reply(NamedTuple):
    address: str
    is_complete: bool
    presence: Presence


class _Query:
    """The replies about one VM, by host."""

    def __init__(self) -> None:
        self.replies: dict[str, _Reply] = {}
        self.arrived = asyncio.Event()
        self.digests: list[bytes] = []


class ReportExchange:
    """Sends and receives reports. `wake` must cause a scan, and then a call of `publish`."""

    def __init__(
        self,
        runs: LastRuns,
        channel: ReportChannel,
        seed: bytes,
        wake: Callable[[], None],
        drop: Callable[[DropReason], None],
    ) -> None:
        self._runs = runs
        self._channel = channel
        self._signer = Signer(seed)
        self._wake = wake
        self._drop = drop
        self._now = asyncio.get_running_loop().time
        self._rates = RateLimiter(SOURCE_RATE)
        self._keys: Sequence[bytes] = ()
        self._names: dict[str, str] = {}
        self._secrets: dict[str, list[bytes]] = {}
        self._tags: dict[bytes, tuple[bytes, list[str]]] = {}
        """The secret and the VMs behind each tag."""
        self._published: dict[str, Presence] = {}
        self._repeat_at = 0.0
        self._duplicates: deque[bytes] = deque(maxlen=DATAGRAMS_MAX)
        self._incoming: deque[tuple[bytes, Report]] = deque(maxlen=DATAGRAMS_MAX)
        self._queries: dict[bytes, _Query] = {}
        self._heard_at: dict[str, float] = {}
        self._unreachable_at: dict[str, float] = {}
        self._mute: set[str] = set()
        # A stored run may have been followed by one on a host that has yet to be heard.
        self._settled_at = self._now() + QUERY_ATTEMPTS * QUERY_SECONDS * bool(runs.records)
        channel.receiver = self._received

    def set_keys(self, keys: Iterable[bytes]) -> None:
        """Set the listeners' keys."""
        self._keys = list(dict.fromkeys(keys))[:KEYS_MAX]
        self._names, self._published = {}, {}
        self._index()

    def close(self) -> None:
        """Stop listening."""
        self._channel.receiver = None
        self._channel.close()

    # -- Reporting ---------------------------------------------------------------------------------

    def take_queries(self) -> list[tuple[bytes, Report]]:
        """Return the queries that a scan which begins after this call can answer."""
        return [self._incoming.popleft() for _ in range(len(self._incoming))]

    def publish(self, queries: Iterable[tuple[bytes, Report]]) -> None:
        """Reply to the queries, and report what has changed."""
        if self._channel.refresh():
            self._published = {}
        self._index()
        for nonce, query in queries:
            self._send(ReportKind.REPLY, [secret for secret, _, _ in self._match(query)], nonce)
        current = {identity: self._runs.presence(identity) for identity in self._secrets}
        if self._now() >= self._repeat_at:
            self._repeat_at = self._now() + REPEAT_SECONDS
            self._send_all(ReportKind.NOTIFICATION, current)
        changed = (identity for identity, _ in current.items() - self._published.items())
        self._send_all(ReportKind.QUERY, changed)
        self._published = current

    def _index(self) -> None:
        records = {_HOST: LastRun("", ""), **self._runs.records}
        names = {identity: record.name for identity, record in records.items()}
        if names == self._names:
            return
        self._names, self._secrets, self._tags = names, {}, {}
        for identity, record in records.items():
            self._secrets[identity] = derive_secrets(record.name, record.uuid, self._keys)
            for secret in self._secrets[identity]:
                self._tags.setdefault(make_tag(secret), (secret, []))[1].append(identity)

    def _send_all(self, kind: ReportKind, identities: Iterable[str]) -> None:
        secrets = [secret for identity in identities for secret in self._secrets[identity]]
        for start in range(0, len(secrets), ENTRIES_MAX):
            self._send(kind, secrets[start : start + ENTRIES_MAX])

    def _send(self, kind: ReportKind, secrets: Iterable[bytes], nonce: bytes = b"") -> bytes:
        """Report the VMs with these secrets, and return the datagram's digest."""
        host, entries = self._signer.host, []
        for secret in secrets:
            tag = make_tag(secret)
            presence = max(map(self._runs.presence, self._tags[tag][1]))
            entries.append(ReportEntry(tag, make_tag(secret, host), presence))
        is_complete, nonce = not self._runs.inventory.errors, nonce or os.urandom(NONCE_BYTES)
        data = self._signer.encode(Report(host, kind, is_complete, time.time_ns(), nonce, entries))
        self._duplicates.append(digest_datagram(data))
        self._channel.send(data)
        return digest_datagram(data)

    # -- Receiving ---------------------------------------------------------------------------------

    def _received(self, data: bytes, address: str) -> None:
        identifier = digest_datagram(data)
        if identifier in self._duplicates:
            return
        if not self._rates.admit(address, time.monotonic_ns()):
            self._drop(DropReason.RATE)
        elif (report := decode_report(data)) is None:
            self._drop(DropReason.MALFORMED)
        elif report.host != self._signer.host:
            self._duplicates.append(identifier)
            self._apply(report, address)
            if report.kind is ReportKind.QUERY:
                self._incoming.append((identifier, report))
                self._wake()

    def _match(self, report: Report) -> Iterator[tuple[bytes, list[str], Presence]]:
        """Yield the secret, the local VMs and the reported state for each authentic entry."""
        for tag, proof, presence in report.entries:
            secret, identities = self._tags.get(tag, (b"", []))
            if identities and hmac.compare_digest(proof, make_tag(secret, report.host)):
                yield secret, identities, presence

    def _apply(self, report: Report, address: str) -> None:
        runs, host = self._runs, report.host.hex()
        query = self._queries.get(report.nonce) if report.kind is ReportKind.REPLY else None
        self._note_heard(host)
        states: dict[str, Presence] = {}
        for _, identities, presence in sorted(self._match(report), key=lambda match: match[2]):
            states.update(dict.fromkeys(identities, presence))
        is_changed = bool(states) and not runs.stored.has_met_host
        runs.stored.has_met_host |= is_changed
        is_holder = False
        for identity in states.keys() & runs.records.keys():
            if runs.is_newest_report(identity, host, report.time_ns, is_fresh=query is not None):
                is_changed |= runs.on_report(identity, host, address, states[identity])
            is_holder |= host in runs.records[identity].holders
        if query is not None and (is_holder or len(query.replies) < DATAGRAMS_MAX):
            presence = max(states.values(), default=Presence.IDLE)
            query.replies[host] = _Reply(address, report.is_complete, presence)
            query.arrived.set()
        if is_changed:
            self._wake()

    def _note_heard(self, host: str) -> None:
        self._mute.discard(host)
        self._unreachable_at.pop(host, None)
        self._heard_at.pop(host, None)
        self._heard_at[host] = self._now()
        if len(self._heard_at) > FENCING_HOSTS_MAX:
            del self._heard_at[next(iter(self._heard_at))]

    # -- Asking ------------------------------------------------------------------------------------

    async def find_objection(self, record: LastRun, *, is_start: bool) -> str:
        """Ask the other hosts, and return why one of them may be running the VM, or ""."""
        query, down = _Query(), self._since(self._unreachable_at, PROBE_VALID_SECONDS)
        expected = (self._since(self._heard_at, SILENCE_SECONDS) | record.holders.keys()) - down
        try:
            await self._ask(record.machine.identity, query, expected)
            silent = record.holders.keys() - query.replies.keys() - down
            down |= await self._probe({host: record.holders[host] for host in silent})
        finally:
            for each in query.digests:
                del self._queries[each]
        for host in expected - query.replies.keys():
            self._heard_at.pop(host, None)
        for host, addresses in record.holders.items():
            if reply := query.replies.get(host):
                if objection := _judge(reply, is_start=is_start):
                    return f"the host at {reply.address} {objection}"
            elif host not in down:
                return _MUTE.format(addresses[-1])
            elif is_start:
                return f"the host at {addresses[-1]} is unreachable: start the VM by hand"
        return self._channel.error_message

    def known_objection(self, record: LastRun) -> str:
        """Return the objection that is to be expected, without asking."""
        for host in self._mute.intersection(record.holders):
            return _MUTE.format(record.holders[host][-1])
        return self._channel.error_message

    async def probe_silent_hosts(self) -> None:
        """Keep `known_objection` up to date."""
        records, heard = self._runs.records.values(), self._since(self._heard_at, SILENCE_SECONDS)
        holders = {host: each.holders[host] for each in records for host in each.holders}
        self._mute.intersection_update(holders)
        for host in self._unreachable_at.keys() - holders.keys():
            del self._unreachable_at[host]
        for host in holders.keys() - heard:
            await self._probe({host: holders[host]})

    async def _ask(self, identity: str, query: _Query, expected: set[str]) -> None:
        def is_pending() -> bool:
            return bool(expected - query.replies.keys()) or self._now() < self._settled_at

        while is_pending() and len(query.digests) < QUERY_ATTEMPTS:
            self._index()
            query.digests.append(self._send(ReportKind.QUERY, self._secrets.get(identity, ())))
            self._queries[query.digests[-1]] = query
            with suppress(TimeoutError):
                async with asyncio.timeout(QUERY_SECONDS):
                    while is_pending():
                        query.arrived.clear()
                        await query.arrived.wait()

    async def _probe(self, hosts: Mapping[str, list[str]]) -> set[str]:
        """Return those of the hosts that are unreachable."""
        began = self._now()
        results = await asyncio.gather(*map(_may_be_up, hosts.values()))
        silent = hosts.keys() - self._since(self._heard_at, self._now() - began)
        down = silent - {host for host, is_up in zip(hosts, results, strict=True) if is_up}
        self._mute = (self._mute | silent) - down
        self._unreachable_at.update(dict.fromkeys(down, self._now()))
        return down

    def _since(self, times: Mapping[str, float], seconds: float) -> set[str]:
        return {host for host, at in times.items() if self._now() - at < seconds}


async def _may_be_up(addresses: Iterable[str]) -> bool:
    try:
        return await is_reachable(addresses)
    except OSError:
        return True


def _judge(reply: _Reply, *, is_start: bool) -> str:
    if reply.presence is Presence.RUNNING:
        return "is running it"
    if reply.presence is Presence.RESUMABLE:
        return "is starting or migrating it, or has saved it"
    if is_start and reply.presence is Presence.ENDED:
        return "may have run it more recently: start the VM by hand"
    return "" if reply.is_complete else "has had it too, and cannot list its VMs"


class ReportChannel:
    """Sends datagrams on every link, and passes those that arrive to `receiver`.

    It uses the all-hosts group of each link, which needs no IGMP and which switches flood, and the
    port that firewalls already admit for fencing. The multicast listeners' groups also cross a
    router.
    """

    def __init__(self) -> None:
        self.receiver: Callable[[bytes, str], None] | None = None
        self.listeners: Sequence[ListenerSettings] = ()
        self.groups: Sequence[Callable[[bytes], None]] = ()
        """The functions that send a datagram to the multicast listeners' groups."""
        self.error_message = ""
        """Why other hosts cannot be heard, or "" if they can."""
        self._sockets: dict[tuple[str, int], socket.socket] = {}
        self._own_addresses: set[str] = set()

    def refresh(self) -> bool:
        """Open a socket for each link that has an address; return True if there is a new one."""
        before, self.error_message = set(self._sockets), ""
        try:
            links = self._find_links()
            for link in before - links:
                self._close(link)
            for link in links - before:
                self._open(*link)
        except OSError as error:
            self.error_message = f"cannot listen for other hosts on UDP port {PORT}: {error}"
        return not before.issuperset(self._sockets)

    def send(self, data: bytes) -> None:
        """Send a datagram to all other hosts."""
        for (group, index), sock in self._sockets.items():
            with suppress(OSError):  # the interface may be down
                send_to_group(sock, data, (group, PORT), index, hops=1)
        for send in self.groups:
            send(data)

    def received(self, data: bytes, source: str) -> None:
        """Pass on a datagram, unless this host takes no part or has sent it.

        Another daemon on this host reports the same runs, which must not count as runs elsewhere.
        """
        if self.receiver is not None and source.partition("%")[0] not in self._own_addresses:
            self.receiver(data, source)

    def close(self) -> None:
        """Close the sockets until the next `refresh`."""
        for link in list(self._sockets):
            self._close(link)

    def _find_links(self) -> set[tuple[str, int]]:
        is_private = all(map(_is_loopback, self.listeners))
        addresses = local_addresses()
        self._own_addresses = {each.address for each in addresses if not each.is_loopback}
        return {
            (ALL_NODES if ":" in each.address else ALL_HOSTS, each.interface_index)
            for each in addresses
            if each.is_loopback == is_private and not each.address.startswith(("fe80:", "::1"))
        }

    def _open(self, group: str, index: int) -> None:
        address = (group, PORT, 0, index) if group == ALL_NODES else (group, PORT)
        sock = open_udp(address, shared=True)
        try:
            join_group(sock, group, interface_index=index)
            grow_buffers(sock, SOCKET_BUFFER_BYTES)
        except OSError:
            sock.close()
            raise
        self._sockets[group, index] = sock
        asyncio.get_running_loop().add_reader(sock, self._on_readable, sock)

    def _close(self, link: tuple[str, int]) -> None:
        sock = self._sockets.pop(link)
        asyncio.get_running_loop().remove_reader(sock)
        sock.close()

    def _on_readable(self, sock: socket.socket) -> None:
        for _ in range(READS_PER_WAKE_UP_MAX):
            try:
                data, address = sock.recvfrom(REPORT_BYTES_MAX + 1)
            except OSError:  # no more data, or a pending socket error
                return
            with PeerGuard(address[0]):
                self.received(data, numeric_host(address))


def _is_loopback(settings: ListenerSettings) -> bool:
    if isinstance(settings, TcpSettings):
        return ip_address(settings.address).is_loopback
    return isinstance(settings, MulticastSettings) and settings.interface == "lo"
