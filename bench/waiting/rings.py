"""The rings that run side by side, their network, and the load on their host."""

import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from bench.engine.ring import DEFAULT_TIMERS, GROUP
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import encrypted_corosync

DEFAULT_SCHEDULING: Final = {"sched_rr": None}
BUSY_LOOPS: Final = 4
BUSY_SECONDS_MAX: Final = 900
PATH_MTU_DISCOVERY_SECONDS: Final = 2


@dataclass(frozen=True)
class Engine:
    """A daemon to measure: its kind in a `RingLab`, and its environment."""

    kind: str
    environment: Mapping[str, str] = field(default_factory=dict)

    def create_lab(self, nodes: int) -> RingLab:
        """Create hosts for this daemon, on encrypted knet with default timers and scheduling."""
        lab = encrypted_corosync(
            self.kind * nodes, totem=DEFAULT_TIMERS, system=DEFAULT_SCHEDULING, group=GROUP
        )
        lab.environment |= self.environment
        return lab


@contextmanager
def form_rings(
    engines: Mapping[str, Engine], nodes: int, delay_us: int = 0
) -> Iterator[dict[str, RingLab]]:
    """Start a ring of each engine, with `delay_us` for each hop."""
    with ExitStack() as stack:
        labs = {name: stack.enter_context(engines[name].create_lab(nodes)) for name in engines}
        for lab in labs.values():
            if delay_us:
                _insert_delay(lab.network, delay_us)
            lab.start()
            lab.wait_views(timeout=90)
            close_clients(lab)
        time.sleep(PATH_MTU_DISCOVERY_SECONDS)
        yield labs


def close_clients(lab: RingLab) -> None:
    for client in lab.clients.values():
        client.close()
    lab.clients.clear()


def _insert_delay(network: Network, delay_us: int) -> None:
    program = build(Path(__file__).with_name("delay_switch.c"))
    switch = network.switch.start(
        program, len(network.numbers), delay_us, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    if not switch.stdout or switch.stdout.readline() != b"ready\n":
        raise SystemExit("bench: the switch that delays frames did not start")
    for n in network.numbers:
        network.switch.ip(
            f"link add wire{n} up type bridge\n"
            f"link set tap{n} master wire{n} up\n"
            f"link set port{n} master wire{n}"
        )


@contextmanager
def busy_host() -> Iterator[None]:
    """Keep the processors busy with loops that the kernel schedules as groups, as it does VMs."""
    script = f"while ((SECONDS < {BUSY_SECONDS_MAX})); do :; done"
    command = ["setpriv", "--pdeathsig", "KILL", "bash", "-c", script]
    with ExitStack() as stack:
        loops = []
        for _ in range(BUSY_LOOPS):
            loops.append(stack.enter_context(subprocess.Popen(command, start_new_session=True)))
            stack.callback(loops[-1].kill)
        yield
        if any(loop.poll() is not None for loop in loops):
            raise SystemExit("bench: the load ended before the measurement: use fewer rounds")
