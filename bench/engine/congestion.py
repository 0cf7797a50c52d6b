"""Measure a bulk transfer through a slow switch port, beside Corosync in the same run.

See bench/README.md for the meaning of the rows.
"""

import argparse
import json
import sys
from typing import Final

from bench.engine.ring import BENCH_DIR, NODES, Client, Row, form, measure
from bench.results import RESULTS, Metrics, run_metadata
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import run

CONTROL: Final = "corosync"
RINGS: Final = {CONTROL: ("c", True), "unisono ust": ("u", False), "unisono knet": ("u", True)}
"""The kind of daemon on each ring, and whether it uses knet."""
MESSAGE_BYTES: Final = 128_000
MESSAGES: Final = 203
WARM_UP_MESSAGES: Final = 20
"""The messages that cpg_load.c adds to the requested number."""
DROPS_FACTOR_MAX: Final = 1.5


def measure_transfer(name: str, megabits_s: int, queue_kb: int) -> Metrics:
    """Send 26 MB from the first node of a new ring, whose last node has the slow port."""
    kind, knet = RINGS[name]
    load = (str(build(BENCH_DIR / "cpg_load.c")),)
    row = Row(MESSAGE_BYTES, 1, count=MESSAGES - WARM_UP_MESSAGES, gap_us=0)
    shape = f"tbf rate {megabits_s}mbit burst 16kb limit {queue_kb}kb"
    with form(kind * NODES, clear=False, mtu=1500, knet=knet) as lab:
        switch = lab.network.switch
        run(switch.command(*f"tc qdisc add dev port{NODES} root {shape}".split()))
        result = measure(Client(name, lab, load), row)
        (port,) = json.loads(run(switch.command(*f"tc -j -s qdisc show dev port{NODES}".split())))
    return {
        "same": result["same"] and result["delivered"] == MESSAGES,
        "dropped": port["drops"],
        "passed": port["packets"],
        "seconds": round(result["round_us"] * MESSAGES / 1e6, 2),
    }


def main() -> int:
    """Run the benchmark. Return 1 if the target is missed or the clients' deliveries differ."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--mbit", type=int, default=100, help="speed of the port, in Mbit/s")
    parser.add_argument("--queue-kb", type=int, default=64, help="size of the port's queue")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    if options.mbit < 1 or options.queue_kb < 2:
        parser.error("--mbit must be at least 1, and --queue-kb at least 2")
    record = run_metadata() | {"mbit": options.mbit, "queue_kb": options.queue_kb}
    cells: dict[str, Metrics] = {}
    print(f"{'':14} seconds   passed  dropped")
    for name in RINGS:
        cell = cells[name] = measure_transfer(name, options.mbit, options.queue_kb)
        text = f"{name:14} {cell['seconds']:7.2f} {cell['passed']:8,} {cell['dropped']:8,}"
        if name != CONTROL:
            factor = cell["dropped"] / max(1, cells[CONTROL]["dropped"])
            cell["met"] = factor <= DROPS_FACTOR_MAX
            text += f" ({factor:.2f}x) {'met' if cell['met'] else 'MISSED'}"
        print(text if cell["same"] else f"{text} DELIVERIES DIFFER", flush=True)
    if not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record | {"congestion": cells}) + "\n")
    return int(not all(cell["same"] and cell.get("met", True) for cell in cells.values()))


if __name__ == "__main__":
    sys.exit(main())
