"""Tells the other hosts which VMs this one has, and asks them before it vouches for one.

Every known host must reply, since a silent one may have started the VM. A stranger has neither a
key nor the UUID of a VM, so it never becomes known and cannot object.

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

from unisono._base.errors import UsageError
from unisono._base.ids import SECOND
from unisono._base.limits import READS_PER_WAKE_UP_MAX, SOCKET_BUFFER_BYTES
from unisono._base.text import format_command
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
from unisono.fencing.limits import FENCING_HOSTS_MAX

PORT: Final = 1229
ALL_HOSTS: Final = "224.0.0.1"
ALL_NODES: Final = "ff02::1"
REPEAT_SECONDS: Final = 10.0
"""Interval between reports of all VMs, which repair the loss of earlier ones."""
CLAIM_SECONDS: Final = 2.5 * REPEAT_SECONDS
"""How long a reported state is expected to last unless it is repeated."""
QUERY_SECONDS: Final = 0.25
QUERY_ATTEMPTS: Final = 8
BYSTANDER_ATTEMPTS: Final = 4
"""How often a host is asked whose reply is not required."""
SOURCE_RATE: Final = 500
DATAGRAMS_MAX: Final = 512
"""Maximum number of queries that await a scan, and of datagrams remembered as duplicates."""
KEYS_MAX: Final = 16
"""Maximum number of keys that identify a VM by name, so that a query fits in one datagram."""
_HOST: Final = ""
"""The identity of an entry without a VM, by which hosts with the same key recognise each other."""
_SILENT: Final = (
    "the host at {} may be running it, and does not reply: start its unisono-fenced or, if it is "
    "off or was reinstalled, run `{}` on each remaining host"
)
_TOO_MANY: Final = f"more than {FENCING_HOSTS_MAX} hosts are known: retire those that are gone"


class _Reply(NamedTuple):
    address: str
    is_complete: bool
    presence: Presence
    time_ns: int


class _Query:
    """The replies about one VM, by host."""

    def __init__(self, record: LastRun) -> None:
        self.record = record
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
        self._proofs: dict[bytes, tuple[bytes, bytes]] = {}
        """The tag of each secret, and this host's proof of it."""
        self._published: dict[str, Presence] = {}
        self._is_complete = False
        self._repeat_at = 0.0
        self._duplicates: deque[bytes] = deque(maxlen=DATAGRAMS_MAX)
        self._incoming: deque[tuple[bytes, Report]] = deque(maxlen=DATAGRAMS_MAX)
        self._queries: dict[bytes, _Query] = {}
        self._heard: dict[str, _Reply] = {}
        """The hosts that have been heard since they last left a query unanswered."""
        self._claims: dict[tuple[str, str], tuple[Presence, float]] = {}
        """The state that each host has reported for each VM, and when that expires."""
        self._clocks: dict[str, int] = {}
        """Each host's clock at the latest roll call. A much older report is a replay."""
        # A stored run may have been followed by one on a host that has yet to be heard.
        self._settled_at = self._now() + BYSTANDER_ATTEMPTS * QUERY_SECONDS * bool(runs.records)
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
        was_complete, self._is_complete = self._is_complete, not self._runs.inventory.errors
        if self._channel.refresh() or was_complete != self._is_complete:
            self._published = {}
        self._index()
        for nonce, query in queries:
            self._send(ReportKind.REPLY, [secret for secret, _, _ in self._match(query)], nonce)
        listed = {_HOST, *(vm.identity for vm in self._runs.inventory.machines)}
        listed.update(key for key, record in self._runs.records.items() if record.holders)
        # Any other VM is gone. It is reported once more, and then only in replies.
        identities = listed.union(self._published) & self._secrets.keys()
        current = {identity: self._runs.presence(identity) for identity in identities}
        if self._now() >= self._repeat_at:
            self._repeat_at = self._now() + REPEAT_SECONDS
            self._send_all(ReportKind.NOTIFICATION, current)
        changed = (identity for identity, _ in current.items() - self._published.items())
        self._send_all(ReportKind.QUERY, changed)
        self._published = {key: state for key, state in current.items() if key in listed}

    def _index(self) -> None:
        records = {_HOST: LastRun("", ""), **self._runs.records}
        names = {identity: record.name for identity, record in records.items()}
        if names == self._names:
            return
        self._names = names
        self._secrets = {}
        self._tags = {}
        self._proofs = {}
        for identity, record in records.items():
            self._secrets[identity] = derive_secrets(record.name, record.uuid, self._keys)
            for secret in self._secrets[identity]:
                tag = make_tag(secret)
                self._tags.setdefault(tag, (secret, []))[1].append(identity)
                self._proofs[secret] = tag, make_tag(secret, self._signer.host)

    def _send_all(self, kind: ReportKind, identities: Iterable[str]) -> None:
        secrets = [secret for identity in identities for secret in self._secrets[identity]]
        for start in range(0, len(secrets), ENTRIES_MAX):
            self._send(kind, secrets[start : start + ENTRIES_MAX])

    def _send(self, kind: ReportKind, secrets: Iterable[bytes], nonce: bytes = b"") -> bytes:
        """Report the VMs with these secrets, and return the datagram's digest."""
        host, entries = self._signer.host, []
        for secret in secrets:
            tag, proof = self._proofs[secret]
            presence = max(map(self._runs.presence, self._tags[tag][1]))
            entries.append(ReportEntry(tag, proof, presence))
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
            is_stranger = not self._apply(report, address)
            # A stranger's queries must not push out those of the hosts.
            has_room = not is_stranger or len(self._incoming) < DATAGRAMS_MAX // 2
            if report.kind is ReportKind.QUERY and has_room:
                self._incoming.append((identifier, report))
                self._wake()

    def _match(self, report: Report) -> Iterator[tuple[bytes, list[str], Presence]]:
        """Yield the secret, the local VMs and the reported state for each authentic entry."""
        for tag, proof, presence in report.entries:
            secret, identities = self._tags.get(tag, (b"", []))
            if identities and hmac.compare_digest(proof, make_tag(secret, report.host)):
                yield secret, identities, presence

    def _apply(self, report: Report, address: str) -> bool:
        """Record a report, and return False if its sender is a stranger."""
        runs, host = self._runs, report.host.hex()
        query = self._queries.get(report.nonce) if report.kind is ReportKind.REPLY else None
        oldest = self._clocks.get(host, 0) - int(CLAIM_SECONDS * SECOND)
        if query is None and report.time_ns <= runs.others.retired.get(host, oldest):
            # This is a replay, or the host's clock is slow. The next query tells which.
            self._heard[host] = _Reply(address, report.is_complete, Presence.IDLE, 0)
            return False
        states: dict[str, Presence] = {}
        for _, identities, presence in sorted(self._match(report), key=lambda match: match[2]):
            states.update(dict.fromkeys(identities, presence))
        is_changed = bool(states) and runs.on_proof(host, address, has_key=_HOST in states)
        for identity in states.keys() & runs.records.keys():
            if runs.is_newest_report(identity, host, report.time_ns, is_fresh=query is not None):
                is_changed |= runs.on_report(identity, host, address, states[identity])
                if host in runs.records[identity].holders:
                    self._claims[host, identity] = states[identity], self._now() + CLAIM_SECONDS
        is_known = host in runs.find_known(*[query.record] if query else [])
        presence = max(states.values(), default=Presence.IDLE)
        reply = _Reply(address, report.is_complete, presence, report.time_ns)
        limit = DATAGRAMS_MAX * (2 if states else 1)  # strangers leave room for the hosts
        for replies in (self._heard, *([query.replies] if query else [])):
            if is_known or host in replies or len(replies) < limit:
                replies[host] = reply
        if query is not None:
            query.arrived.set()
        if is_changed:
            self._wake()
        return is_known or bool(states)

    # -- Asking ------------------------------------------------------------------------------------

    async def find_objection(self, record: LastRun, *, is_start: bool) -> str:
        """Ask the other hosts, and return why one of them may be running the VM, or ""."""
        replies = await self._ask(record, lambda: self._runs.find_known(record))
        return self._object(record, replies, is_start=is_start)

    def predict_objection(self, record: LastRun) -> str:
        """Return the result of `find_objection` if each host replied as it last has."""
        return self._object(record, self._predict_replies(record), is_start=False)

    def is_claimed(self, record: LastRun) -> bool:
        """Return True if a host that replies has the VM's memory, or had its last run."""
        return any(reply.presence for reply in self._predict_replies(record).values())

    def _predict_replies(self, record: LastRun) -> dict[str, _Reply]:
        replies = {}
        for host in self._runs.find_known(record).keys() & self._heard.keys():
            presence, until = self._claims.get((host, record.machine.identity), (Presence.IDLE, 0))
            presence = presence if self._now() < until else Presence.IDLE
            replies[host] = self._heard[host]._replace(presence=presence)
        return replies

    def _object(self, record: LastRun, replies: Mapping[str, _Reply], *, is_start: bool) -> str:
        for host, addresses in self._runs.find_known(record).items():
            if (reply := replies.get(host)) is None:
                command = format_command("unisono fence retire", addresses[0])
                return _SILENT.format(" or ".join(addresses), command)
            if objection := _judge(reply, is_start=is_start):
                return f"the host at {reply.address} {objection}"
        return _TOO_MANY if self._runs.has_too_many_hosts else self._channel.error_message

    async def call_roll(self) -> None:
        """Find out which hosts have fallen silent, for `predict_objection`."""
        known = self._runs.find_known(*self._runs.records.values()).keys() & self._heard.keys()
        replies = await self._ask(LastRun("", ""), lambda: known)
        self._clocks = {host: reply.time_ns for host, reply in replies.items()}
        now = self._now()
        self._claims = {key: claim for key, claim in self._claims.items() if now < claim[1]}

    async def retire(self, address: str, *, is_sure: bool) -> str:
        """Drop the silent hosts at an address, or unless `is_sure`, return the consequences.

        Raises:
            UsageError: If no known host has that address, or it replies.
        """
        known = self._runs.find_known(*self._runs.records.values())
        found = {host for host in known if _normalize(address) in map(_normalize, known[host])}
        if not found:
            listed = ", ".join(addresses[0] for addresses in known.values()) or "none"
            raise UsageError(f"no known host has the address {address}; known hosts: {listed}")
        # A host that was reinstalled replies under a new ID, and only its old one must go.
        silent = sorted(found - (await self._ask(LastRun("", ""), lambda: found)).keys())
        if not silent:
            raise UsageError(f"the host at {address} replies: power it off before you retire it")
        hosts = " and ".join(f"the host at {' or '.join(known[host])}" for host in silent)
        if not is_sure:
            return (
                f"This host will report its stopped VMs as off without a reply from {hosts}. A VM "
                "that runs there nevertheless may be started a second time and corrupt its data."
            )
        for host in silent:
            self._runs.retire(host, time.time_ns())
        self._wake()
        return f"retired {hosts}, until it reports again; repeat this on each remaining host"

    async def _ask(
        self, record: LastRun, required: Callable[[], Iterable[str]]
    ) -> dict[str, _Reply]:
        """Query all hosts about a VM, or about none, and return the replies that come in time."""
        query, bystanders = _Query(record), set(self._heard)

        def is_pending() -> bool:
            is_early = len(query.digests) < BYSTANDER_ATTEMPTS
            awaited = {*required(), *(bystanders if is_early else ())}
            return bool(awaited - query.replies.keys()) or self._now() < self._settled_at

        try:
            while is_pending() and len(query.digests) < QUERY_ATTEMPTS:
                self._index()
                secrets = self._secrets.get(record.machine.identity, ())
                query.digests.append(self._send(ReportKind.QUERY, secrets))
                self._queries[query.digests[-1]] = query
                with suppress(TimeoutError):
                    async with asyncio.timeout(QUERY_SECONDS):
                        while is_pending():
                            query.arrived.clear()
                            await query.arrived.wait()
        finally:
            for each in query.digests:
                del self._queries[each]
        for host in bystanders - query.replies.keys():
            self._heard.pop(host, None)
        return query.replies


def _normalize(address: str) -> str:
    address = address.partition("%")[0]
    with suppress(ValueError):
        return str(ip_address(address))
    return address


def _judge(reply: _Reply, *, is_start: bool) -> str:
    if reply.presence is Presence.RUNNING:
        return "is running it"
    if reply.presence is Presence.RESUMABLE:
        return "is starting or migrating it, or has saved it"
    if is_start and reply.presence is Presence.ENDED:
        return "may have run it more recently: start the VM by hand"
    return "" if reply.is_complete else "cannot list its VMs"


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
