"""Replays exchanges captured from fence_virtd 4.12.1 and compares our responses with them."""

import asyncio
import json
import socket
import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.fencing.daemon.harness import TEST, Harness
from unisono.fencing.core.backend import Machine
from unisono.fencing.daemon.serial_listener import SerialListener
from unisono.fencing.wire.protocol import HOST_BYTES

VECTORS = Path(__file__).parents[2] / "vectors" / "fence-virt" / "exchanges.jsonl"
EXCHANGES = {e["name"]: e for e in map(json.loads, VECTORS.read_text().splitlines())}
REPLAYABLE = [
    name for name, e in EXCHANGES.items() if any(e.get("steps", ())) or e.get("datagrams")
]
AGENTS = {"multicast-ipv6": "fd77::2"}
WAS_OFF = {
    "mcast4-list-off", "mcast4-off-again", "mcast4-on", "mcast4-reboot-off", "mcast4-status-off",
    "qemu-on", "qemu-status-off", "serial-on", "serial-status-after-off", "tcp4-on", "vmchannel-on",
    "vmchannel-status-after-off",
}  # fmt: skip
"""Exchanges in which the first VM was initially off."""
UNKNOWN = {
    "mcast4-domain63", "mcast4-off-unknown", "mcast4-on-unknown", "mcast4-reboot-unknown",
    "mcast4-status-case", "mcast4-status-unknown", "multihost-off", "multihost-status",
}  # fmt: skip
"""Exchanges in which the host did not know the VM."""
UNSET = (63, 127, 129)
"""Offsets in a VM list entry that fence_virtd leaves uninitialised."""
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
    """Return the VMs that the host had during an exchange."""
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
    """Return the host's configuration during an exchange, with the given `unknown` setting."""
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


def sent_by(exchange: dict[str, Any], side: str) -> list[bytes]:
    return [bytes.fromhex(d) for c in exchange.get("steps", ()) for _, who, d in c if who == side]


def comparable(name: str, step: bytes) -> bytes:
    """Normalise the bytes in which our VM list entries may differ from the capture."""
    if len(step) != HOST_BYTES or not any(step):
        return step
    record = bytearray(step)
    for place in UNSET:
        record[place] = 0
    if record[128] == 3:  # fence_virtd lists a paused VM as off, but its status is on
        record[128] = 1
    return bytes(record)


async def replay(exchange: dict[str, Any], unknown: str = "") -> tuple[bytes, list[str]]:
    """Send the captured agent traffic and return the response and the log lines."""
    said = sent_by(exchange, "client")
    issued = [
        bytes.fromhex(d) for c in exchange.get("steps", ()) for s, _, d in c if s == "challenge-2"
    ]
    harness = Harness(
        configuration_of(exchange, unknown),
        *machines_of(exchange["name"]),
        random=lambda _size: issued[0],
    )
    size = sum(map(len, sent_by(exchange, "daemon")))
    try:
        transport = exchange["transport"]
        if transport.startswith("multicast"):
            listener = harness.multicast
            source = AGENTS.get(transport, "192.168.77.2")
            for datagram in exchange["datagrams"]:
                listener.received(bytes.fromhex(datagram), source)
            if not sent_by(exchange, "daemon"):
                assert not harness.context.sessions, "no callback is expected"
                return b"", harness.lines
            await harness.connected.wait()
        elif transport.startswith("tcp"):
            harness.stream.accepted(harness.connection(), "192.168.77.2")
        else:
            return await replay_serial(exchange, harness), harness.lines
        for step in said:
            await harness.send(step)
        answer = await harness.read(size)
        assert harness.agent is not None
        harness.agent.shutdown(socket.SHUT_WR)  # the agent disconnects
        return answer + await harness.read(1), harness.lines
    finally:
        await harness.close()


async def replay_serial(exchange: dict[str, Any], harness: Harness) -> bytes:
    """Replay a serial exchange, listening on the VM's socket as the hypervisor would."""
    loop = asyncio.get_running_loop()
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as port:
        path = f"{directory}/port"
        port.bind(path)
        port.listen(1)
        port.setblocking(False)
        tag = "channel" if exchange["transport"] == "vmchannel" else "serial"
        source = f"<source mode='bind' path='{path}'/>"
        xml = f"<domain><devices><{tag} type='unix'>{source}</{tag}></devices></domain>"
        harness.machines.domain_xml = [(uuid_of("1"), xml)]
        (settings,) = harness.settings.listeners
        listener = SerialListener(settings, harness.machines, harness.context)
        listener.open()
        try:
            harness.agent, _ = await loop.sock_accept(port)
            for step in sent_by(exchange, "client"):
                await harness.send(step)
            return await harness.read(sum(map(len, sent_by(exchange, "daemon"))))
        finally:
            listener.close()
            await listener.wait_closed()


@pytest.mark.usefixtures("virtual_time")
async def test_responses_match_captures() -> None:
    for name in REPLAYABLE:
        await check_exchange(name)


async def check_exchange(name: str) -> None:
    exchange = EXCHANGES[name]
    answer, _ = await replay(exchange, 'unknown = "off";')
    expected = b"".join(comparable(name, step) for step in sent_by(exchange, "daemon"))
    assert answer == expected, name
    strict, strict_lines = await replay(exchange)
    if name in UNKNOWN:
        assert strict == expected[:-1] + b"\1", name
        assert any(
            "unknown: no VM on this host has that name or UUID" in line for line in strict_lines
        )
    else:
        assert strict == expected, name
