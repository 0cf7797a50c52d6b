"""The part of `bench.scheduling.units` that runs in the guest. It prints JSON.

    in_guest.py requests ROUNDS
    in_guest.py flood CLIENT

It moves the units' processes between control groups, so never run it on a real host.
"""

import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from functools import partial
from io import StringIO
from pathlib import Path
from typing import Final

from pairs import alternate

CGROUPS: Final = Path("/sys/fs/cgroup")
LOADS: Final = ("machine.slice", "system.slice")
"""Where the busy processes are: among the VMs, or among the services."""
REQUESTS: Final = 8
GAP_SECONDS: Final = 0.007
"""Lets the server fall asleep. It is no multiple of the kernel's tick."""
BUSY: Final = "for each in 1 2 3 4; do while :; do :; done & done; wait"
FLOOD_SECONDS_MAX: Final = "60"
ADMINISTRATOR: Final = "systemctl is-active basic.target; ps ax"


def show(unit: str, name: str) -> str:
    command = ["systemctl", "show", "--value", "-p", name, unit]
    return subprocess.check_output(command, text=True).strip()


def open_probes(stack: ExitStack) -> dict[str, Callable[[], object]]:
    """Return a function for each unit that makes one request and waits for the answer."""
    from unisono import ais, blocking  # the flood does not need these slow imports
    from unisono.fencing.agent.main import main as agent

    group = stack.enter_context(stack.enter_context(blocking.connect("daemon:")).group("probe"))
    keys = stack.enter_context(blocking.connect()).open("probe", blocking.Dict[str, int])
    table = stack.enter_context(stack.enter_context(ais.blocking.connect()).checkpoint("probe"))
    group.next(timeout=60)

    def send() -> None:
        group.send(b"probe")
        group.next(timeout=60)

    def ask_status() -> None:
        with redirect_stdout(StringIO()):
            status = agent("unisono-fence-virt", ["-T", "127.0.0.1", "-o", "status", "-H", "web1"])
        assert status == 0, status

    return {
        "unisono": send,
        "unisono-member": partial(keys.set, "key", 1),
        "unisono-aisd": partial(table.set, "key", b"value"),
        "unisono-fenced": ask_status,
    }


class Server:
    """The main process of a unit, which can be scheduled in other ways without a restart."""

    def __init__(self, unit: str) -> None:
        self.pid = int(show(unit, "MainPID"))
        self._group = CGROUPS / show(unit, "ControlGroup").lstrip("/")
        self._is_real_time = os.sched_getscheduler(self.pid) == os.SCHED_RR

    @contextmanager
    def moved(self, name: str, weight: int = 0) -> Iterator[None]:
        """Run the server without real-time priority in another group."""
        group = CGROUPS / name
        group.mkdir(exist_ok=True)
        if weight:
            (group / "cpu.weight").write_text(str(weight))
        self._schedule(group, os.SCHED_OTHER, 0)
        yield
        self._schedule(self._group, os.SCHED_RR, 99)

    def _schedule(self, group: Path, policy: int, priority: int) -> None:
        (group / "cgroup.procs").write_text(str(self.pid))
        for task in Path(f"/proc/{self.pid}/task").iterdir() if self._is_real_time else ():
            os.sched_setscheduler(int(task.name), policy, os.sched_param(priority))
            os.setpriority(os.PRIO_PROCESS, int(task.name), -15)


def time_requests(request: Callable[[], object]) -> float:
    """Return the mean wait in milliseconds. A median would hide the waits for a whole tick."""
    total = 0.0
    for _ in range(REQUESTS):
        time.sleep(GAP_SECONDS)
        start = time.monotonic()
        request()
        total += time.monotonic() - start
    return 1_000 * total / REQUESTS


def compare(
    server: Server, request: Callable[[], object], freezer: Path, rounds: int
) -> dict[str, list[float]]:
    def measure(variant: str) -> float:
        with ExitStack() as stack:
            if variant == "plain service":
                stack.enter_context(server.moved("system.slice/plain"))
            elif variant == "weight 10000":
                stack.enter_context(server.moved("heavy", 10_000))
            if variant != "quiet":
                freezer.write_text("0")
                stack.callback(freezer.write_text, "1")
            return time_requests(request)

    variants = "quiet", "plain service", "our unit", "weight 10000"
    return alternate(dict(zip(variants, variants, strict=True)), measure, rounds)


def measure_requests(rounds: int) -> dict[str, dict[str, list[float]]]:
    results = {}
    with ExitStack() as stack:
        # The client's own waits are not the subject. Its threads inherit this.
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        probes = open_probes(stack)
        servers = {unit: Server(unit) for unit in probes}
        for number, load in enumerate(LOADS):
            name = f"busy{number}.service"
            subprocess.run(
                ["systemd-run", "-q", "-u", name, "--slice", load, "sh", "-c", BUSY], check=True
            )
            freezer = CGROUPS / load / name / "cgroup.freeze"
            time.sleep(1)  # the shell starts its loops
            freezer.write_text("1")
            for unit, request in probes.items():
                results[f"{unit}, busy {load}"] = compare(servers[unit], request, freezer, rounds)
    return results


def measure_flood(client: str) -> dict[str, float]:
    """Time an administrator's commands without and with a flood."""

    def administer() -> float:
        start = time.monotonic()
        subprocess.run(["sh", "-c", ADMINISTRATOR], check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - start

    quiet = min(administer() for _ in range(3))
    with subprocess.Popen(
        ["timeout", FLOOD_SECONDS_MAX, client, "flood"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        bufsize=0,
    ) as sender:
        assert sender.stdin
        sender.stdin.write(b"send 10000000 200\n")
        time.sleep(2)
        flooded = max(administer() for _ in range(3))
        if sender.poll() is not None:  # the commands have outlasted it
            flooded = math.inf
        sender.terminate()
    return {"quiet_seconds": quiet, "flooded_seconds": flooded}


if __name__ == "__main__":
    subject, argument = sys.argv[1:]
    result = measure_flood(argument) if subject == "flood" else measure_requests(int(argument))
    print(json.dumps(result))
