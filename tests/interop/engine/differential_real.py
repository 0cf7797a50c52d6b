"""The differential test driver for real daemons and libcpg clients in a `RingLab`."""

import select
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from tests.interop.engine.differential_driver import Burst, Event, Mark, Message, Ring, View
from tests.rigs.namespaces.cpg_client import CpgClient
from tests.rigs.namespaces.ring import LabError, RingLab
from unisono.engine.totem.wire import TYPE_MCAST, TYPE_OFFSET, TYPE_SLICE

GROUP: Final = "choir"
CLIENT: Final = str(Path(__file__).with_name("differential_client.py"))
WAIT_SECONDS_MAX: Final = 60
MULTICASTS: Final = (
    f"meta l4proto udp @th,{8 * (8 + TYPE_OFFSET)},8 {{ {TYPE_MCAST}, {TYPE_SLICE} }}"
)
"""An nft match by message type. A limit on size would let Unisono resend a message in slices."""


class RealDriver:
    """Executes script steps on the daemons of a lab."""

    def __init__(self, lab: RingLab) -> None:
        self.lab = lab
        self._clients: dict[str, CpgClient] = {}
        self._events: dict[str, list[Event]] = {}
        self._names: dict[tuple[int, int], str] = {}
        self._filtered_nodes: list[int] = []

    def close(self) -> None:
        """Kill the clients. The daemons belong to the lab."""
        for client in self._clients.values():
            client.kill()
        self._clients.clear()

    # -- Events ------------------------------------------------------------------------------------

    def events(self, name: str) -> list[Event]:
        return self._events[name]

    def _feed(self, name: str) -> None:
        """Decode a client's pending output, and remove the client if it has exited."""
        client = self._clients[name]
        is_open = client.feed()
        for raw in client.events:
            self._events[name] += self._decode(raw)
        client.events.clear()
        if not is_open:
            client.kill()
            del self._clients[name]

    def _decode(self, raw: dict[str, Any]) -> list[Event]:
        match raw["ev"]:
            case "view":
                members = tuple(sorted(self._name(entry) for entry in raw["members"]))
                joined = tuple((self._name(entry), entry[2]) for entry in raw["joined"])
                left = tuple((self._name(entry), entry[2]) for entry in raw["left"])
                return [View(members, joined, left)]
            case "ring":
                return [Ring((raw["rep"], raw["seq"]), tuple(sorted(raw["members"])))]
            case "message":
                assert self._name(raw["sender"]) == raw["name"], raw
                return [Message(raw["name"], raw["number"], raw["size"], raw["whole"])]
            case "mark":
                return [Mark(raw["name"], raw["number"])]
            case _:
                return []

    def _name(self, address: list[int]) -> str:
        return self._names[address[0], address[1]]

    # -- Actions -----------------------------------------------------------------------------------

    def start(self, node: int) -> None:
        self.lab.start(node, client=False)

    def stop(self, node: int) -> None:
        status = self.lab.stop(node)
        assert status == 0, f"daemon {node} exited with status {status}"

    def kill(self, node: int) -> None:
        self.lab.kill(node)

    def open(self, name: str, node: int) -> None:
        argv = [sys.executable, "-I", "-S", CLIENT, name, GROUP]
        client = CpgClient(node, self.lab.network.host(node).command(*argv))
        self._clients[name] = client
        self._events[name] = []
        self._names[node, client.pid] = name

    def send(self, name: str, burst: Burst) -> None:
        first, count, size, gap_us, safe = burst
        guarantee = "safe" if safe else "agreed"
        self._clients[name].write_command(f"send {first} {count} {size} {gap_us} {guarantee}")

    def mark(self, name: str, number: int) -> None:
        self._clients[name].write_command(f"mark {number}")

    def leave(self, name: str) -> None:
        self._clients[name].write_command("leave")

    def die(self, name: str) -> None:
        self._clients.pop(name).kill()

    def cut(self, sides: list[list[int]]) -> None:
        assert len(sides) == 2, "the lab supports only two partitions"
        self.lab.network.partition(*sides[1])

    def heal(self) -> None:
        self.lab.network.heal()

    def drop_multicasts(self, node: int) -> None:
        self._filtered_nodes.append(node)
        self.lab.network.drop(node, MULTICASTS)

    def restore_multicasts(self) -> None:
        for node in self._filtered_nodes:
            self.lab.network.drop(node)
        self._filtered_nodes.clear()

    # -- Waiting -----------------------------------------------------------------------------------

    def sleep(self, ms: int) -> None:
        end = time.monotonic() + ms / 1_000
        while (left := end - time.monotonic()) > 0:
            self._read(left)

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        end = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            for node, daemon in self.lab.daemons.items():
                if daemon.poll() is not None:
                    status = daemon.returncode
                    raise LabError(f"daemon {node} exited ({status}): {what}\n{self._describe()}")
            left = end - time.monotonic()
            if left <= 0:
                raise LabError(f"timed out waiting for: {what}\n{self._describe()}")
            self._read(min(left, 0.5))

    def _read(self, seconds: float) -> None:
        names = {client.fileno(): name for name, client in self._clients.items()}
        ready, _, _ = select.select(list(names), [], [], seconds)
        for fd in ready:
            self._feed(names[fd])

    def _describe(self) -> str:
        seen = [
            f"{name}: {event}" for name, events in self._events.items() for event in events[-6:]
        ]
        return "\n".join([*seen, self.lab.describe()])
