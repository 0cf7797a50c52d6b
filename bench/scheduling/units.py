"""Our units on a busy host and under a flood, in a booted Debian 13 guest with one processor.

    python -m bench.scheduling.units [--rounds N]

Four busy loops run among the VMs, and then among the services. Each server is timed as its unit
runs it, as a plain service, and with the highest CPU weight. The guest is emulated, so only the
ratios mean anything. Needs root, and takes the variables of the guests' tests in tests/README.md.
"""

import argparse
import json
import os
import statistics
import tempfile
from pathlib import Path
from typing import Final

from bench import pairs
from tests.rigs import debian
from tests.rigs.guests import image
from tests.rigs.guests.qemu import Guest, GuestPair
from tests.rigs.namespaces import cpg_client
from tests.servers.guests.cluster import corosync_conf
from tests.servers.test_units import SET_UP

CACHE: Final = debian.ROOT / "build" / "guests"
UNITS: Final = "unisono unisono-member unisono-aisd unisono-fenced"
NO_RESERVE: Final = """
echo -1 >/proc/sys/kernel/sched_rt_runtime_us
mount -t debugfs guest /sys/kernel/debug
echo 0 >/sys/kernel/debug/sched/fair_server/cpu0/runtime
"""
"""Turns off both ways in which a kernel reserves time for ordinary processes."""


def build_image() -> Path:
    """Return an image with `unisono`, and with Debian's own Corosync as the control."""
    tree = os.environ.get("UNISONO_GUEST_TREE") or debian.debian_tree(image.PACKAGES)
    debs = os.environ.get("UNISONO_DEBS") or debian.build_packages(CACHE / "deb", "--no-lintian")
    return image.build(CACHE, "units", Path(tree).resolve(), [*Path(debs).glob("unisono_*.deb")])


def boot(lab: GuestPair) -> None:
    lab.power_on(lab.one)
    lab.one.run(corosync_conf({"one": 1}, more="uidgid {\nuid: unisono-aisd\n}"))
    lab.one.run("\n".join(SET_UP.values()))
    lab.one.run(f"systemctl start {UNITS}")


def deliver(lab: GuestPair) -> None:
    script = Path(__file__).with_name("in_guest.py")
    files = {script.name: script, "pairs.py": Path(pairs.__file__), "client": cpg_client.build()}
    lab.deliver(files)


def report_requests(guest: Guest, rounds: int) -> None:
    output = guest.run(f"python3 /srv/in_guest.py requests {rounds}")
    print("Mean wait, and its ratio to that of our unit beside the busy loops")
    for subject, runs in json.loads(output.splitlines()[-1]).items():
        print(subject)
        for variant, waits in runs.items():
            ratio = pairs.Ratio.of(waits, runs["our unit"]).describe()
            print(f"  {variant:14}{statistics.median(waits):7.1f} ms  ", end="")
            print("" if variant == "our unit" else ratio, flush=True)


def report_flood(guest: Guest) -> None:
    guest.run("systemctl stop unisono-member unisono-aisd unisono-fenced")
    guest.run(NO_RESERVE)
    for unit in ("unisono", "corosync"):
        output = guest.run(f"systemctl start {unit}; python3 /srv/in_guest.py flood /srv/client")
        quiet, flooded = json.loads(output.splitlines()[-1]).values()
        print(f"{unit}: two commands take {quiet:.1f} s, and {flooded:.1f} s under a flood")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=pairs.ROUNDS)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        lab = GuestPair(build_image(), Path(directory), Path(directory))
        try:
            boot(lab)
            deliver(lab)
            report_requests(lab.one, options.rounds)
            report_flood(lab.one)
        finally:
            lab.close()


if __name__ == "__main__":
    main()
