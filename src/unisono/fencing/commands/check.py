"""`unisono fence check`: tests each stage of a request in order and stops at the first failure.

The stages are the key, the transport and its handshake, the permissions and the VMs. Only read-only
requests are sent, so no VM is affected. During a multicast request, `ConnectionAttempts` watches
the network, to distinguish a callback that the local firewall blocks from one that was never made.
"""

import ctypes
import hashlib
import socket
import struct
from collections.abc import Iterator, Sequence
from copy import copy
from typing import Final, NamedTuple, Self

from unisono._base.text import format_command
from unisono.fencing.agent.exchange import AUTH_FAILED
from unisono.fencing.agent.main import read_key
from unisono.fencing.agent.multicast import GROUPS, family_of
from unisono.fencing.agent.options import OptionError, Options
from unisono.fencing.agent.transports import (
    AUTHENTICATED_TRANSPORTS,
    MULTICAST,
    Response,
    send_request,
)
from unisono.fencing.commands.machines import QUERY_SECONDS_MAX, HostError, Hosts, choose
from unisono.fencing.wire.protocol import (
    DENIED,
    DEVSTATUS,
    EXPLAIN,
    HASH_NAMES,
    KEY_BYTES_MAX,
    STATUS,
    STATUS_OFF,
    SUCCESS,
)

FINGERPRINT_DIGITS: Final = 12
PROBE_SECONDS: Final = 1
"""Timeout for a probe with different options. A host that accepts them responds immediately."""
MONITOR_SECONDS: Final = 4
"""Timeout for an independent host. It stays silent if it can fence none of its VMs."""


class Stage(NamedTuple):
    """The result of checking one stage. `remedies` lists possible fixes, most likely first."""

    name: str
    is_ok: bool
    text: str
    remedies: tuple[str, ...] = ()
    is_warning: bool = False
    """True if fencing works, but with a limitation that the administrator should know."""


class Events:
    """Collects the agent's debug events for one multicast request."""

    def __init__(self) -> None:
        self._events: list[tuple[str, str]] = []

    def on_event(self, event: str, detail: str) -> None:
        self._events.append((event, detail))

    def details(self, event: str) -> list[str]:
        """Return the distinct details recorded for `event`, in order."""
        return list(dict.fromkeys(detail for kind, detail in self._events if kind == event))


def check(options: Options, transport: str) -> Iterator[Stage]:
    """Check each stage with read-only requests, stopping after the first that fails."""
    options = copy(options)
    options.timeout = min(options.timeout, QUERY_SECONDS_MAX)
    key = b""
    if transport in AUTHENTICATED_TRANSPORTS:
        try:
            key = read_key(options)
        except OptionError as error:
            command = format_command("scp HOST:/etc/cluster/fence_xvm.key", options.key_file)
            yield Stage("key", False, str(error), (f"Copy the key from a host: `{command}`",))
            return
        yield _check_key(options, key)
    stages = (
        _check_multicast(options, key)
        if transport == MULTICAST
        else _check_stream(options, transport, key)
    )
    warnings = []
    for stage in stages:
        yield stage
        if not stage.is_ok:
            return
        warnings += [stage.text] if stage.name == "monitor" else []
    yield from _check_vms(options, transport, key, warnings)


def _check_key(options: Options, key: bytes) -> Stage:
    fingerprint = hashlib.sha256(key).hexdigest()[:FINGERPRINT_DIGITS]
    text = f"{options.key_file}: {len(key)} bytes, sha256sum {fingerprint}..."
    if len(key) < KEY_BYTES_MAX:
        text += f"; a strong key has {KEY_BYTES_MAX} random bytes"
    if not options.hash or not options.auth:
        text += "; hash or auth is none, so requests or responses can be forged"
    return Stage("key", True, text)


def _report_monitor(response: Response) -> Iterator[Stage]:
    """Pass on the host's reasons why some or all VMs cannot be fenced."""
    if response.explanation:
        is_ok, remedies = response.result == SUCCESS, ("Run `unisono doctor` on the hosts",)
        yield Stage("monitor", is_ok, response.explanation, remedies, is_warning=is_ok)


# -- Multicast -------------------------------------------------------------------------------------


def _check_multicast(options: Options, key: bytes) -> Iterator[Stage]:
    events, response, attempts = _probe(options, key)
    group = options.multicast_address or GROUPS[family_of(options)]
    sent = events.details("sent")
    if not sent:
        reasons = "; ".join([*events.details("not sent"), response.failure_reason])
        yield Stage("request", False, f"cannot be sent: {reasons}", (
            "Select the hosts' network with --interface (see `ip -brief address`)",
        ))  # fmt: skip
        return
    yield Stage("request", True, f"sent to {group} port {options.ipport} from {', '.join(sent)}")
    if callbacks := events.details("called"):
        yield Stage("call-back", True, f"from {', '.join(callbacks)}")
        if events.details("fallback"):
            text = f"only the fallback port {options.ipport} was reached, which delays requests"
            yield Stage("firewall", True, text, (
                "Open TCP ports {}-{} on this machine".format(*options.callback_port),
                f"Or set --callback-port {options.ipport} (callback_port for the cluster)",
            ), is_warning=True)  # fmt: skip
        yield _check_authentication(options, key, response)
        yield from _report_monitor(response)
    elif not attempts and (host := _find_silent_host(options, key)):
        text = f"{host} receives requests, but no host can fence any VM"
        remedies = ("Run `unisono doctor` on the hosts",)
        yield Stage("monitor", bool(options.plug), text, remedies, is_warning=bool(options.plug))
    else:
        yield _diagnose_no_callback(options, key, events.details("refused"), attempts)


def _probe(options: Options, key: bytes) -> tuple[Events, Response, list[str] | None]:
    """Send a monitor request and return its events, the response and the connection attempts.

    The attempts are the addresses that tried to call back, or None if they cannot be observed.
    """
    options = copy(options)
    options.action, options.plug = DEVSTATUS, ""
    events = Events()
    try:
        watch = ConnectionAttempts(family_of(options), *options.callback_port)
    except OSError:
        return events, send_request(options, MULTICAST, key, events.on_event), None
    with watch:
        response = send_request(options, MULTICAST, key, events.on_event)
        own = events.details("listening")
        return events, response, [host for host, port in watch.collect() if str(port) in own]


def _find_silent_host(options: Options, key: bytes) -> str:
    """Return a host that has left the monitor request to healthier ones, or ""."""
    options = copy(options)
    options.action, options.plug, options.timeout = EXPLAIN, "", PROBE_SECONDS
    response = send_request(options, MULTICAST, key, Events().on_event)
    return response.host if response.explanation else ""


def _diagnose_no_callback(
    options: Options, key: bytes, refused: list[str], attempts: list[str] | None
) -> Stage:
    """Determine why no host's callback was accepted."""
    low, high = options.callback_port
    ports = str(low) if low == high else f"{low}-{high}"
    if refused:
        hosts = ", ".join(refused)
        return Stage(
            "call-back",
            False,
            f"rejected {hosts}: not listed in --hosts",
            (f"Add {hosts} to --hosts",),
        )
    if attempts:
        return Stage(
            "firewall", False, f"the callback from {', '.join(attempts)} was blocked", (
                (f"Open TCP ports {ports} on this machine: "
                f"`{format_command('firewall-cmd', f'--add-port={ports}/tcp')}`"),
                "Or choose an open port with --callback-port (callback_port for the cluster)",
            ),
        )  # fmt: skip
    strongest = copy(options)
    strongest.hash = len(HASH_NAMES) - 1
    strongest.timeout = PROBE_SECONDS
    if options.hash < strongest.hash and _probe(strongest, key)[0].details("called"):
        text = f"the hosts require a stronger hash than {HASH_NAMES[options.hash]}"
        return Stage("signature", False, text, (
            "Set --hash (hash for the cluster) to the value in the hosts' fence_virt.conf",
        ))  # fmt: skip
    port = options.ipport
    remedies = [
        (
            "Check on a host whether the request arrives: "
            f"`{format_command('tcpdump -ni any udp port', port)}`"
        ),
        "If it does, compare `sha256sum` of the key files and check the host daemon's log",
        f"If not, start the daemon, open UDP port {port} and disable the bridge's IGMP snooping",
        "If the network blocks multicast, use TCP: --ipaddr HOST",
    ]
    if attempts is None:
        remedies.insert(
            0, "Run this command as root to detect whether the local firewall blocks the callback"
        )
    return Stage("call-back", False, "no host has called back", tuple(remedies))


def _check_authentication(options: Options, key: bytes, response: Response) -> Stage:
    """Check the handshake. A host that calls back has already verified the request's signature."""
    if not response.failure_reason.startswith(AUTH_FAILED):
        return Stage("proof", True, "the host has the same key")
    for number, name in enumerate(HASH_NAMES):
        other = copy(options)
        other.auth = number
        other.timeout = PROBE_SECONDS
        if number and number != options.auth and _probe(other, key)[1].result == SUCCESS:
            return Stage("proof", False, f"the host authenticates with {name}", (
                f"Set --auth {name} (auth={name} in the cluster configuration)",
            ))  # fmt: skip
    return Stage("proof", False, "the host that called back failed to authenticate", (
        "Compare `sha256sum` of the key files", "Restrict which hosts may respond with --hosts",
    ))  # fmt: skip


# -- Point-to-point transports ---------------------------------------------------------------------


def _check_stream(options: Options, transport: str, key: bytes) -> Iterator[Stage]:
    options = copy(options)
    options.action, options.plug = DEVSTATUS, ""
    response = send_request(options, transport, key, Events().on_event)
    if response.result == SUCCESS or response.explanation:
        yield Stage("host", True, f"responds over {transport}")
        yield from _report_monitor(response)
    elif response.failure_reason.startswith(AUTH_FAILED):
        yield Stage("proof", False, response.failure_reason.replace("\n", ": "), (
            "Compare `sha256sum` of the key files",
            "Compare hash and auth with the listener's settings in the host's fence_virt.conf",
        ))  # fmt: skip
    else:
        text = response.failure_reason or "the host reports that it cannot control its VMs"
        yield Stage("host", False, text, (
            ("Check on the host that the daemon is listening: "
            f"`{format_command('ss -ln sport =', f':{options.ipport}')}`"),
            "Check the host daemon's log",
        ))  # fmt: skip


# -- Permissions and VMs ---------------------------------------------------------------------------


def _check_vms(
    options: Options, transport: str, key: bytes, warnings: list[str]
) -> Iterator[Stage]:
    """Check the target, or else list all VMs. `warnings` has what `monitor` has reported."""
    hosts = Hosts(options, transport, key)
    try:
        machines = hosts.machines()
    except HostError as error:
        yield Stage("machines", False, str(error), ("Check the host daemon's log",))
        return
    if len(hosts.responders) > 1:
        yield _warn_about_independent_hosts(hosts.responders)
    names = ", ".join(dict.fromkeys(vm.name for vm in machines)) or "none"
    target = options.plug
    if not target:
        for host in hosts.responders if len(hosts.responders) > 1 else ():
            for stage in _report_monitor(hosts.send(DEVSTATUS, "", host, MONITOR_SECONDS)):
                if stage.text not in warnings:  # only one of them has answered the first request
                    warnings.append(stage.text)
                    yield stage
        verdict = "listed, with the problems above" if warnings else "can be fenced from here"
        yield Stage("machines", bool(machines), f"{verdict}: {names}", (
            () if machines else ("Check backends and groups in the hosts' fence_virt.conf",)
        ))  # fmt: skip
        return
    matches = [vm for vm in machines if vm.matches(target)]
    known = choose(matches)
    response = hosts.send(STATUS, target, known.host if known else "")
    if response.result == DENIED:
        yield Stage("rights", False, f"this node is not permitted to fence {target}", (
            "Add a group to the host's fence_virt.conf with this node's ip and the VM's uuid",
        ))  # fmt: skip
    elif known is None:
        yield Stage("machine", False, f"no host lists {target}; known VMs: {names}", (
            "Use one of these names, and map cluster node names to them with pcmk_host_map",
        ))  # fmt: skip
    elif len({vm.uuid or vm.name for vm in matches}) > 1 and len(hosts.responders) < 2:
        uuids = ", ".join(vm.uuid for vm in matches)
        yield Stage("machine", False, f"{target} matches several VMs: {uuids}", (
            "Use the VM's UUID, or rename one of them",
        ))  # fmt: skip
    elif response.result not in (SUCCESS, STATUS_OFF):
        reason = hosts.send(EXPLAIN, target, known.host).explanation
        yield _diagnose_unknown_state(target, reason, is_independent=len(hosts.responders) > 1)
    else:
        state = "on" if response.result == SUCCESS else "off"
        # A VM with a known state may still refuse `off`, which only `monitor` reveals.
        monitor = hosts.send(DEVSTATUS, target, known.host)
        if monitor.result != SUCCESS and (reason := monitor.explanation or monitor.failure_reason):
            yield Stage("machine", False, reason, ("Run `unisono doctor` on the hosts",))
        elif monitor.explanation:
            text = f"{target} is {state}, but the host warns: {monitor.explanation}"
            yield Stage("machine", True, text, is_warning=True)
        else:
            yield Stage("machine", True, f"{target} can be fenced and is {state}")


def _warn_about_independent_hosts(responders: list[str]) -> Stage:
    text = (
        f"several hosts answer independently ({', '.join(responders)}), so the VMs of a host "
        "that is lost cannot be fenced"
    )
    return Stage("hosts", True, text, (
        "Enable cluster mode: add a `cluster` section to fence_virt.conf on every host",
        "Replace any fence_virtd: it answers for VMs that are running on another host",
    ), is_warning=True)  # fmt: skip


def _diagnose_unknown_state(target: str, reason: str, *, is_independent: bool) -> Stage:
    """Explain that the hosts list a VM but do not report its status."""
    remedies = [
        "Check the host daemons' logs, or run `unisono doctor` on a host",
        "If a lost host is certainly off, run `unisono fence confirm HOST` on another host",
    ]
    if is_independent:
        remedies[1] = "Without cluster mode, only the host that last ran a VM answers for it"
    elif reason:  # it has its own remedy, and confirming a host that runs would be dangerous
        del remedies[1]
    text = f"{target} is listed, but the hosts cannot vouch for its state"
    return Stage("machine", False, f"{text}: {reason}" if reason else text, tuple(remedies))


# -- Observing callbacks ahead of the firewall -----------------------------------------------------

SO_ATTACH_FILTER: Final = 26
ETH_P_IP: Final = 0x0800
ETH_P_IPV6: Final = 0x86DD
PACKETS_MAX: Final = 1024
"""Maximum number of packets to read in one call."""
_PACKET_BYTES: Final = 128
_PORT: Final = struct.Struct("!H")
_INSTRUCTION: Final = struct.Struct("=HBBI")
_FILTER: Final = struct.Struct("@HP")
"""struct sock_fprog: the number of instructions and a pointer to them."""
_LOAD_BYTE: Final = 0x30
_LOAD_HALF_INDEXED, _LOAD_BYTE_INDEXED = 0x48, 0x50
_HEADER_LENGTH: Final = 0xB1
"""BPF_LDX | BPF_B | BPF_MSH: load the IPv4 header length into the index register."""
_IF_EQUAL, _IF_ABOVE, _IF_NOT_BELOW, _AND, _RETURN = 0x15, 0x25, 0x35, 0x54, 0x06
_TCP: Final = 6
_SYN_ACK: Final = 0x12
_SYN: Final = 0x02


class ConnectionAttempts:
    """A monitor for connection attempts to the ports from `low` to `high`.

    It sees them before the firewall can drop them. A packet(7) socket with a BPF filter receives
    only the SYN packets for those ports. The socket has type SOCK_DGRAM, so each packet starts at
    its IP header.

    The constructor raises PermissionError without CAP_NET_RAW.
    """

    def __init__(self, family: int, low: int, high: int) -> None:
        self._family = family
        protocol = ETH_P_IP if family == socket.AF_INET else ETH_P_IPV6
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(protocol))
        try:
            self._socket.setblocking(False)
            self._attach(_build_syn_filter(family, low, high))
            self.collect()  # discard packets that arrived before the filter was attached
        except OSError:
            self._socket.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def collect(self) -> Sequence[tuple[str, int]]:
        """Return the distinct (source address, port) pairs seen since the previous call."""
        offset, size = (12, 4) if self._family == socket.AF_INET else (8, 16)
        attempts: dict[tuple[str, int], None] = {}
        for _ in range(PACKETS_MAX):
            try:
                packet = self._socket.recv(_PACKET_BYTES)
            except BlockingIOError:
                break
            header_bytes = 40 if size == 16 else 4 * (packet[0] & 0xF)
            (port,) = _PORT.unpack_from(packet, header_bytes + 2)
            attempts[socket.inet_ntop(self._family, packet[offset : offset + size]), port] = None
        return list(attempts)

    def _attach(self, program: Sequence[tuple[int, int, int, int]]) -> None:
        code = ctypes.create_string_buffer(
            b"".join(_INSTRUCTION.pack(*instruction) for instruction in program)
        )
        option = _FILTER.pack(len(program), ctypes.addressof(code))
        self._socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, option)


def _build_syn_filter(family: int, low: int, high: int) -> list[tuple[int, int, int, int]]:
    """Build a classic BPF program that accepts TCP SYN packets (without ACK) for a port range.

    For IPv6, whose header has a fixed length, the index register stays 0.
    """
    is_ipv4 = family == socket.AF_INET
    base = 0 if is_ipv4 else 40
    start = [(_LOAD_BYTE, 0, 0, 9 if is_ipv4 else 6), (_IF_EQUAL, 0, 7 + is_ipv4, _TCP)]
    start += [(_HEADER_LENGTH, 0, 0, 0)] if is_ipv4 else []
    return [
        *start,
        (_LOAD_HALF_INDEXED, 0, 0, base + 2),
        (_IF_NOT_BELOW, 0, 5, low),
        (_IF_ABOVE, 4, 0, high),
        (_LOAD_BYTE_INDEXED, 0, 0, base + 13),
        (_AND, 0, 0, _SYN_ACK),
        (_IF_EQUAL, 0, 1, _SYN),
        (_RETURN, 0, 0, _PACKET_BYTES),
        (_RETURN, 0, 0, 0),
    ]
