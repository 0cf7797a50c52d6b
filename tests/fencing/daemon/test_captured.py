"""Exchanges captured with fence_virtd 4.12.1, said again to our listeners: they answer the same."""

import asyncio
import json
import socket
import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.fencing.daemon.serving import TEST, Serving
from unisono._fencing.core.backend import Machine
from unisono._fencing.daemon.serial_listener import SerialListener
from unisono._fencing.wire.protocol import HOST_BYTES

VECTORS = Path(__file__).parents[2] / "vectors" / "fence-virt" / "exchanges.jsonl"
EXCHANGES = {e["name"]: e for e in map(json.loads, VECTORS.read_text().splitlines())}
TALKS = [name for name, e in EXCHANGES.items() if any(e.get("steps", ())) or e.get("datagrams")]
AGENTS = {"multicast-ipv6": "fd77::2"}
WAS_OFF = {
    "mcast4-list-off", "mcast4-off-again", "mcast4-on", "mcast4-reboot-off", "mcast4-status-off",
    "qemu-on", "qemu-status-off", "serial-on", "serial-status-after-off", "tcp4-on", "vmchannel-on",
    "vmchannel-status-after-off",
}  # fmt: skip
"""Where the first machine was off before the exchange."""
UNKNOWN = {
    "mcast4-domain63", "mcast4-off-unknown", "mcast4-on-unknown", "mcast4-reboot-unknown",
    "mcast4-status-case", "mcast4-status-unknown", "multihost-off", "multihost-status",
}  # fmt: skip
"""Where the host did not know the machine."""
UNSET = (63, 127, 129)
"""Bytes of a record that fence_virtd leaves as they were in its memory."""
VM_A = "11111111-1111-4111-8111-111111111111"
GROUP = f'{{ group {{ name = "g"; ip = "192.168.77.2"; uuid = "vm-a"; uuid = "{VM_A}"; }} }}'


def uuid_of(digit: str) -> str:
    return f"{digit * 8}-{digit * 4}-4{digit * 3}-8{digit * 3}-{digit * 12}"


MANY = (
    Machine("vm-a", uuid_of("1"), is_on=True), Machine("VM-b", uuid_of("2"), is_on=True),
    Machine("L" * 70, uuid_of("3"), is_on=True), Machine("x" * 40, uuid_of("4"), is_on=True),
)  # fmt: skip
QEMU = (
    Machine("fvtiny", "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee", is_on=True),
    Machine("fvkvm", "aaaaaaab-bbbb-4ccc-8ddd-eeeeeeeeeeee", is_on=False),
)


def machines_of(name: str) -> tuple[Machine, ...]:
    """The machines that the host had."""
    if name.startswith("qemu-"):
        found = QEMU
    elif name.startswith("mcast4-group-"):
        found = MANY[:2]
    elif name.startswith(("serial-", "vmchannel-")):
        found = MANY[:2]
    elif name in ("mcast4-list-many", "mcast4-status-case", "multiuri-status"):
        found = MANY
    else:
        found = (TEST,)
    return (found[0]._replace(is_on=name not in WAS_OFF), *found[1:])


def configuration_of(exchange: dict[str, Any], unknown: str) -> str:
    """What the host's file said, with the answer for unknown machines."""
    name, transport = exchange["name"], exchange["transport"]
    words = {"mcast4-all-sha1": "sha1", "mcast4-all-sha512": "sha512", "mcast4-none": "none"}
    hashes = "".join(f'{key} = "{words[name]}"; ' for key in ("hash", "auth") if name in words)
    kind = {"m": "multicast", "t": "tcp"}.get(transport[0], "serial")
    family = 'family = "ipv6"; ' if transport.endswith("ipv6") else ""
    networks = 'callback_networks = "192.168.77.0/24, fd77::/64"; ' if kind == "multicast" else ""
    mode = f'mode = "{transport}"; ' if kind == "serial" else ""
    groups = f"groups {GROUP}" if "-group-" in name or kind == "serial" else ""
    return f"""
        fence_virtd {{ listener = "{kind}"; backend = "null"; insecure = "yes"; {unknown} }}
        listeners {{ {kind} {{ {hashes}{family}{networks}{mode} }} }}
        {groups}
    """


def said_by(exchange: dict[str, Any], side: str) -> list[bytes]:
    return [bytes.fromhex(d) for c in exchange.get("steps", ()) for _, who, d in c if who == side]


def comparable(name: str, step: bytes) -> bytes:
    """A step without the bytes that mean nothing."""
    if len(step) != HOST_BYTES or not any(step):
        return step
    record = bytearray(step)
    for place in UNSET:
        record[place] = 0
    if record[128] == 3:  # a paused machine, which fence_virtd lists as off and calls on
        record[128] = 1
    return bytes(record)


async def replay(exchange: dict[str, Any], unknown: str = "") -> tuple[bytes, list[str]]:
    """Say what the agent said; what it got, and the lines of the log."""
    said = said_by(exchange, "client")
    issued = [
        bytes.fromhex(d) for c in exchange.get("steps", ()) for s, _, d in c if s == "challenge-2"
    ]
    serving = Serving(
        configuration_of(exchange, unknown),
        *machines_of(exchange["name"]),
        random=lambda _size: issued[0],
    )
    size = sum(map(len, said_by(exchange, "daemon")))
    try:
        transport = exchange["transport"]
        if transport.startswith("multicast"):
            listener = serving.multicast
            source = AGENTS.get(transport, "192.168.77.2")
            for datagram in exchange["datagrams"]:
                listener.received(bytes.fromhex(datagram), source)
            if not said_by(exchange, "daemon"):
                assert not serving.shared.sessions, "nobody is called back"
                return b"", serving.lines
            await serving.connected.wait()
        elif transport.startswith("tcp"):
            serving.stream.accepted(serving.connection(), "192.168.77.2")
        else:
            return await replay_serial(exchange, serving), serving.lines
        for step in said:
            await serving.send(step)
        answer = await serving.read(size)
        assert serving.agent is not None
        serving.agent.shutdown(socket.SHUT_WR)  # now the agent has given up
        return answer + await serving.read(1), serving.lines
    finally:
        await serving.close()


async def replay_serial(exchange: dict[str, Any], serving: Serving) -> bytes:
    """The test plays the hypervisor, which listens at the machine's socket."""
    loop = asyncio.get_running_loop()
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as port:
        path = f"{directory}/port"
        port.bind(path)
        port.listen(1)
        port.setblocking(False)
        tag = "channel" if exchange["transport"] == "vmchannel" else "serial"
        source = f"<source mode='bind' path='{path}'/>"
        xml = f"<domain><devices><{tag} type='unix'>{source}</{tag}></devices></domain>"
        serving.machines.descriptions_given = [(uuid_of("1"), xml)]
        (settings,) = serving.settings.listeners
        listener = SerialListener(settings, serving.machines, serving.shared)
        listener.open()
        try:
            serving.agent, _ = await loop.sock_accept(port)
            for step in said_by(exchange, "client"):
                await serving.send(step)
            return await serving.read(sum(map(len, said_by(exchange, "daemon"))))
        finally:
            listener.close()
            await listener.closed()


@pytest.mark.parametrize("name", TALKS)
async def test_exchange_when_replayed_then_answered_as_captured(name: str) -> None:
    exchange = EXCHANGES[name]
    answer, _ = await replay(exchange, 'unknown = "off";')
    wanted = b"".join(comparable(name, step) for step in said_by(exchange, "daemon"))
    assert answer == wanted
    strict, strict_lines = await replay(exchange)
    if name in UNKNOWN:
        assert strict == wanted[:-1] + b"\1"
        assert any(
            "unknown: no machine here has this name or UUID" in line for line in strict_lines
        )
    else:
        assert strict == wanted
