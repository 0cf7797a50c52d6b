"""`unisono fence check`: each leg of the way to the hosts, until one fails.

Interface:   `check` yields legs in the order in which a request takes them.
Invariants:  only questions are sent: no machine is switched.
"""

import hashlib
from collections.abc import Iterator
from copy import copy
from typing import Final, NamedTuple

from unisono._fencing.agent.exchange import BAD_PROOF
from unisono._fencing.agent.main import read_key
from unisono._fencing.agent.multicast import GROUPS, family_of
from unisono._fencing.agent.options import OptionError, Options
from unisono._fencing.agent.transports import KEYED, MULTICAST, Answer, ask
from unisono._fencing.cli.machines import QUESTION_SECONDS_MAX, HostError, Hosts
from unisono._fencing.wire.protocol import (
    DENIED,
    DEVSTATUS,
    HASH_NAMES,
    KEY_BYTES_MAX,
    STATUS,
    STATUS_OFF,
    SUCCESS,
)
from unisono._linux.connection_attempts import ConnectionAttempts

FINGERPRINT_DIGITS: Final = 12
ANOTHER_TRY_SECONDS: Final = 1
"""With other options: a host that takes them answers at once."""


class Leg(NamedTuple):
    """One part of the way; `remedies` are what to do, the likeliest first."""

    name: str
    is_ok: bool
    text: str
    remedies: tuple[str, ...] = ()


class Events:
    """What the agent notes of a multicast request."""

    def __init__(self) -> None:
        self._events: list[tuple[str, str]] = []

    def note(self, event: str, detail: str) -> None:
        """One more."""
        self._events.append((event, detail))

    def of(self, event: str) -> list[str]:
        """The details of one kind, each once."""
        return list(dict.fromkeys(detail for kind, detail in self._events if kind == event))


def check(options: Options, transport: str) -> Iterator[Leg]:
    """Go the way with questions; ends with the first leg that fails."""
    options = copy(options)
    options.timeout = min(options.timeout, QUESTION_SECONDS_MAX)
    key = b""
    if transport in KEYED:
        try:
            key = read_key(options)
        except OptionError as error:
            yield Leg("key", False, str(error), (_COPY_KEY.format(options.key_file),))
            return
        yield _about_key(options, key)
    legs = _multicast(options, key) if transport == MULTICAST else _stream(options, transport, key)
    for leg in legs:
        yield leg
        if not leg.is_ok:
            return
    yield from _machines(options, transport, key)


_COPY_KEY: Final = "Copy the key of a host: `scp HOST:/etc/cluster/fence_xvm.key {0}`"


def _about_key(options: Options, key: bytes) -> Leg:
    fingerprint = hashlib.sha256(key).hexdigest()[:FINGERPRINT_DIGITS]
    text = f"{options.key_file}: {len(key)} bytes, sha256sum {fingerprint}..."
    if len(key) < KEY_BYTES_MAX:
        text += f"; a key that nobody guesses has {KEY_BYTES_MAX} random ones"
    if not options.hash or not options.auth:
        text += "; hash or auth is none: anybody can ask, or answer"
    return Leg("key", True, text)


# -- multicast -------------------------------------------------------------------------------------


def _multicast(options: Options, key: bytes) -> Iterator[Leg]:
    events, answer, attempts = _call(options, key)
    group = options.multicast_address or GROUPS[family_of(options)]
    sent = events.of("sent")
    if not sent:
        reasons = "; ".join([*events.of("not sent"), answer.problem])
        yield Leg("request", False, f"cannot be sent: {reasons}", (
            "Name the interface that leads to the hosts: `ip -brief address`, --interface",
        ))  # fmt: skip
        return
    yield Leg("request", True, f"sent to {group} port {options.ipport} from {', '.join(sent)}")
    if callers := events.of("called"):
        yield Leg("call-back", True, f"from {', '.join(callers)}")
        yield _about_proof(options, key, answer)
    else:
        yield _about_silence(options, key, events.of("refused"), attempts)


def _call(options: Options, key: bytes) -> tuple[Events, Answer, list[str] | None]:
    """Ask who is there; also who has tried to connect, None where that cannot be seen."""
    options = copy(options)
    options.action = DEVSTATUS
    events = Events()
    try:
        watch = ConnectionAttempts(family_of(options), *options.callback_port)
    except OSError:
        return events, ask(options, MULTICAST, key, events.note), None
    with watch:
        answer = ask(options, MULTICAST, key, events.note)
        own = events.of("listening")
        return events, answer, [host for host, port in watch.collect() if str(port) in own]


def _about_silence(
    options: Options, key: bytes, refused: list[str], attempts: list[str] | None
) -> Leg:
    """Nobody has connected: whose fault is it?"""
    low, high = options.callback_port
    ports = str(low) if low == high else f"{low}-{high}"
    if refused:
        hosts = ", ".join(refused)
        return Leg("call-back", False, f"{hosts}: not among --hosts", (f"Add {hosts} there",))
    if attempts:
        return Leg(
            "firewall", False, f"{', '.join(attempts)} has called back, but was not let in", (
                f"Open TCP ports {ports} on this machine: `firewall-cmd --add-port={ports}/tcp`",
                "Or name a port that is open: --callback-port, callback_port for the cluster",
            ),
        )  # fmt: skip
    strongest = copy(options)
    strongest.hash = len(HASH_NAMES) - 1
    strongest.timeout = ANOTHER_TRY_SECONDS
    if options.hash < strongest.hash and _call(strongest, key)[0].of("called"):
        return Leg("signature", False, f"hosts want more than {HASH_NAMES[options.hash]}", (
            "Set the same hash here as in the hosts' fence_virt.conf: --hash, hash",
        ))  # fmt: skip
    port = options.ipport
    remedies = [
        f"See on a host whether the request arrives: `tcpdump -ni any udp port {port}`",
        "If it does: compare `sha256sum` of the key files, and read the log of the host's daemon",
        f"If not: start the daemon, open UDP port {port}, end multicast snooping of the bridge",
        "Where multicast does not pass, use TCP: --ipaddr HOST",
    ]
    if attempts is None:
        remedies.insert(0, "Run this as root, to see whether this machine's firewall is the reason")
    return Leg("call-back", False, "no host has called back", tuple(remedies))


def _about_proof(options: Options, key: bytes, answer: Answer) -> Leg:
    """Hosts that call have verified the signature, so it is not the key."""
    if not answer.problem.startswith(BAD_PROOF):
        return Leg("proof", True, "the host has the same key")
    for number, name in enumerate(HASH_NAMES):
        other = copy(options)
        other.auth = number
        other.timeout = ANOTHER_TRY_SECONDS
        if number and number != options.auth and _call(other, key)[1].result == SUCCESS:
            return Leg("proof", False, f"the host proves its key with {name}", (
                f"Set --auth {name}, auth={name} for the cluster",
            ))  # fmt: skip
    return Leg("proof", False, "who has called back does not have the key", (
        "Compare `sha256sum` of the key files", "Name the hosts that may answer: --hosts",
    ))  # fmt: skip


# -- one host --------------------------------------------------------------------------------------


def _stream(options: Options, transport: str, key: bytes) -> Iterator[Leg]:
    options = copy(options)
    options.action = DEVSTATUS
    answer = ask(options, transport, key, Events().note)
    if answer.result == SUCCESS:
        yield Leg("host", True, f"answers over {transport}")
    elif answer.problem.startswith(BAD_PROOF):
        yield Leg("proof", False, answer.problem.replace("\n", ": "), (
            "Compare `sha256sum` of the key files",
            "Compare hash and auth with the listener's in the host's fence_virt.conf",
        ))  # fmt: skip
    else:
        yield Leg("host", False, answer.problem or "cannot switch machines", (
            f"On the host, see whether the daemon listens: `ss -ln sport = :{options.ipport}`",
            "Read the log of its daemon",
        ))  # fmt: skip


# -- rights and machines ---------------------------------------------------------------------------


def _machines(options: Options, transport: str, key: bytes) -> Iterator[Leg]:
    hosts = Hosts(options, transport, key)
    try:
        machines = hosts.machines()
    except HostError as error:
        yield Leg("machines", False, str(error), ("Read the log of the host's daemon",))
        return
    names = ", ".join(each.name for each in machines) or "none"
    wanted = options.plug
    if not wanted:
        yield Leg("machines", bool(machines), f"that may be switched from here: {names}", (
            () if machines else ("See backends and groups in the hosts' fence_virt.conf",)
        ))  # fmt: skip
        return
    known = next((each for each in machines if each.is_meant(wanted)), None)
    answer = hosts.order(STATUS, wanted, known.host if known else "")
    if answer.result == DENIED:
        yield Leg("rights", False, f"this machine may not switch {wanted}", (
            "Allow it in groups of the host's fence_virt.conf: ip of this machine, uuid of that",
        ))  # fmt: skip
    elif known is None or answer.result not in (SUCCESS, STATUS_OFF):
        yield Leg("machine", False, f"no host lists {wanted}; they have: {names}", (
            "Use one of these names; a cluster translates its own with pcmk_host_map",
        ))  # fmt: skip
    else:
        state = "on" if answer.result == SUCCESS else "off"
        yield Leg("machine", True, f"{wanted} may be switched, and is {state}")
