"""Compare unisono-fenced with fence_virtd under 1,000 concurrent requests from 50 VMs.

Run `python -m bench.fencing` as root. Each run appends one JSON line to results.jsonl. The daemons
are measured alternately with libvirt's test driver and the same key, hashes, network and load
generator. fence_virtd comes from Debian's fence-virtd package.
"""

import argparse
import json
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Final

from bench.results import RESULTS, Metrics, first_output_line, run_metadata
from tests.interop.fencing.fencing_host import OURS, THEIRS, FencingHost

LOAD: Final = Path(__file__).with_name("load.py")
MACHINES: Final = 50
CONFIGURATION: Final = """
fence_virtd { listener = "multicast"; backend = "libvirt"; }
listeners { multicast { key_file = "{key}"; interface = "eth0"; } }
backends { libvirt { uri = "test:///default"; } }
"""


def trial(program: tuple[str, ...], requests: int) -> Metrics:
    """Start a host daemon, send it one burst of requests and return the latencies."""
    addresses = [f"10.77.0.{100 + n}" for n in range(MACHINES)]
    with (
        tempfile.TemporaryDirectory() as directory,
        FencingHost(Path(directory), CONFIGURATION, program) as host,
    ):
        host.network.host(2).ip(
            "\n".join(f"addr add {address}/24 dev eth0" for address in addresses)
        )
        load = (str(LOAD), "{key}", "225.0.0.12", str(requests), *addresses)
        completed = host.agent(sys.executable, *load, seconds_max=60)
        assert completed.returncode == 0, completed.stderr
        metrics: Metrics = json.loads(completed.stdout)
        return metrics


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--requests", type=int, default=1000)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    record = run_metadata() | {
        "note": options.note,
        "fence_virt": first_output_line("fence_xvm", "-V"),
    }
    runs: dict[str, list[Metrics]] = {"fence_virtd": [], "unisono-fenced": []}
    for _ in range(options.repeats):
        for name, program in zip(runs, (THEIRS, OURS), strict=True):
            runs[name].append(trial(program, options.requests))
            print(f"{name:15} {runs[name][-1]}", flush=True)
    medians = {
        name: {key: statistics.median(run[key] for run in samples) for key in samples[0]}
        for name, samples in runs.items()
    }
    theirs, ours = medians.values()
    record["fencing"] = medians | {"p99_ratio": round(ours["p99_s"] / theirs["p99_s"], 4)}
    print(json.dumps(record["fencing"], indent=1))
    if not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
