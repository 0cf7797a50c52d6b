"""Rings of more and more daemons on one machine, over udpu, with the usual timers.

What should happen: one ring within seconds, soon one less when a daemon dies; memory of each and
messages a second hardly depend on their number. The load average says what else was going on.

    python -m tests.system.hard.growth [COUNT...]                            a minute for each, as root
"""

import json
import os
import sys
import time
from collections.abc import Sequence
from signal import SIGKILL
from typing import Any

from tests.system.hard.lab import ROOT, Client, Lab, arguments, say

IDLE_SECONDS = 10
LOAD = (sys.executable, str(ROOT / "bench" / "stream_load.py"), "batches", "tput")


def event(client: Client, kind: str) -> dict[str, Any]:
    """Its next line of that kind."""
    while line := client.line():
        found: dict[str, Any] = json.loads(line)
        if found["ev"] == kind:
            return found
    raise AssertionError(client.errors())


def rate(lab: Lab, nodes: Sequence[int], size: int) -> str:
    """Messages a second while all of these send."""
    count = str(len(nodes))
    argv = (*LOAD, count, count, "1", str(size), "4", "0", "load")
    clients = [lab.program(n, *argv) for n in nodes]
    for client in clients:
        event(client, "ready")
    start = time.monotonic_ns() + 50_000_000
    for client in clients:
        client.say(f"go {start}")
    results = [event(client, "result") for client in clients]
    for client in clients:
        client.kill()
    order = "" if len({result["crc"] for result in results}) == 1 else " ORDER DIFFERS"
    return f"{results[0]['delivered'] / max(r['span_s'] for r in results):,.0f}/s{order}"


def grow(count: int) -> None:
    with Lab(count, "udpu") as lab:
        lab.start()
        formed = lab.wait_ring(timeout=120)
        rings = max(lab.log(n, 100_000).count("A new membership") for n in lab.nodes)
        time.sleep(5)
        before = sum(lab.usage(n)["cpu_s"] for n in lab.nodes)
        time.sleep(IDLE_SECONDS)
        usages = [lab.usage(n) for n in lab.nodes]
        idle = (sum(usage["cpu_s"] for usage in usages) - before) / IDLE_SECONDS
        memory = sum(usage["rss_mb"] for usage in usages) / count
        say(f"{count} daemons: one ring after {formed} s, {rings} on the way, {memory:.0f} MB each")
        say(f"  idle: {idle:.0%} of a core for all")
        senders = sorted({1, count // 2 + 1, count})
        for size in (64, 1_000):
            say(f"  {len(senders)} senders, {size} B:", rate(lab, senders, size))
        lab.stop(count, SIGKILL)
        others = lab.nodes[:-1]
        if others:
            say("  the last one killed: ring of the others after", lab.wait_ring(*others), "s")
        say("  load average", os.getloadavg()[0])


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("counts", nargs="*", type=int, metavar="COUNT", default=[3, 8, 16])
    for count in options.parse_args().counts:
        grow(count)


if __name__ == "__main__":
    main()
