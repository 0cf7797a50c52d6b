"""Compare a three-node Unisono cluster with Corosync or with another checkout.

This is the entry point of `make bench`. It prints a table and appends one JSON line per run to
bench/results.jsonl. See bench/README.md for the meaning of the rows and columns.
"""

import argparse
import json
import sys
from contextlib import ExitStack
from pathlib import Path

from bench.engine.beside import compare_checkouts
from bench.engine.idle import cached_bytecode, idle
from bench.engine.ring import BENCH_DIR, STREAM, Client, compare, form, memory, ratios, rows
from bench.results import RESULTS, Metrics, run_metadata
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.processes.usage import resident_mb


def _save(record: Metrics, options: argparse.Namespace) -> None:
    if not (options.no_save or options.only):
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")


def main() -> int:
    """Run the benchmark. Return 1 if any clients disagreed on the delivery order."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--quick", action="store_true", help="run each row once, and briefly")
    parser.add_argument(
        "--only", default="", help="run only rows whose name contains this text; do not save"
    )
    parser.add_argument("--clear", action="store_true", help="use unencrypted udpu for both")
    parser.add_argument("--knet", action="store_true", help="use encrypted knet for both")
    parser.add_argument("--mtu", type=int, default=1500, help="network MTU in bytes")
    parser.add_argument(
        "--loss", type=float, default=0, metavar="PERCENT", help="percentage of datagrams to drop"
    )
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--unisono-only", action="store_true", help="do not measure Corosync")
    parser.add_argument(
        "--beside",
        type=Path,
        action="append",
        default=[],
        metavar="DIR",
        help="compare with the checkout in DIR; repeat to also compare DIR with itself",
    )
    parser.add_argument(
        "--pairs", type=int, default=5, help="pairs of runs for --beside (default: 5)"
    )
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    repeats = 1 if options.quick else options.repeats
    metadata = run_metadata()
    load = (str(build(BENCH_DIR / "cpg_load.c")),)
    ring_options: Metrics = {"clear": options.clear, "mtu": options.mtu, "loss": options.loss}
    table = [row for row in rows(options.quick) if options.only in row.name]
    if options.beside:
        measurements = compare_checkouts(options.beside, table, options.pairs, **ring_options)
        record = (
            metadata
            | ring_options
            | {"note": options.note, "pairs": options.pairs, "beside": measurements}
        )
        _save(record, options)
        return 0
    with ExitStack() as stack:
        stack.enter_context(cached_bytecode())
        ours = stack.enter_context(form("uuu", knet=options.knet, **ring_options))
        clients = [
            Client("unisono libcpg", ours, load),
            Client("unisono batches", ours, (*STREAM, "batches")),
            Client("unisono async for", ours, (*STREAM, "events")),
        ]
        if not options.unisono_only:
            clients.insert(
                0, Client("corosync libcpg", stack.enter_context(form("ccc", **ring_options)), load)
            )
        labs = {client.name.split()[0]: client.lab for client in clients}
        idle_usage = idle(labs, 2 * repeats + 1) if options.only in "idle" else {}
        header = " ".join(f"{client.name:>38}" for client in clients)
        print(f"{'':26} {header}  cores used by others")
        messages = 100_000 if options.quick else 1_000_000
        resident = {} if options.only else {clients[-2].name: memory(clients[-2], messages)}
        measurements = compare(clients, table, repeats)
        resident["end of run"] = {
            client.name: [round(resident_mb(d.pid), 1) for d in client.lab.daemons.values()]
            for client in (clients[0], clients[-2])
        }
    print(json.dumps(resident, indent=1))
    ring_options["knet"] = options.knet
    record = (
        metadata | ring_options | {"note": options.note, "repeats": repeats, "idle": idle_usage}
    )
    record |= {"figures": measurements, "ratios": ratios(measurements), "memory": resident}
    _save(record, options)
    return int(not all(cell["same"] for cells in measurements.values() for cell in cells.values()))


if __name__ == "__main__":
    sys.exit(main())
