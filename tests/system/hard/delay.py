"""Each way between two hosts takes 100 ms longer, by vde_switch and wirefilter (Debian: vde2).

What should happen: a ring, and not one change of it.

    python -m tests.system.hard.delay                                                  a minute, as root
"""

import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.watch import Watch

DELAY_MS = 50
"""Of one host's port, in each direction; a way leads through two."""


def slow_down(lab: Lab, n: int, stack: ExitStack) -> None:
    """Put a pair of taps with a slow wire between the host's port and the bridge."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    one, two = f"ta{n}", f"tb{n}"
    lab.network.switch.ip(
        f"tuntap add {one} mode tap\ntuntap add {two} mode tap\n"
        f"link add slow{n} type bridge mcast_snooping 0\nlink set slow{n} up\n"
        f"link set {one} up\nlink set {two} up\nlink set {one} master slow{n}\n"
        f"link set {two} master side0\nlink set port{n} master slow{n}"
    )
    wire = f"{folder}/s:tap://{two}"
    for argv in (
        ("vde_switch", "--hub", "--tap", one, "--sock", f"{folder}/s"),
        ("wirefilter", "-v", wire, "-d", str(DELAY_MS)),
    ):
        quiet = subprocess.DEVNULL
        process = subprocess.Popen(
            lab.network.switch.command(*argv), stdin=subprocess.PIPE, stdout=quiet, stderr=quiet
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        time.sleep(0.5)


def main() -> None:
    arguments(__doc__).parse_args()
    with ExitStack() as stack, Lab() as lab:
        for n in lab.nodes:
            slow_down(lab, n, stack)
        say(lab.run(1, "ping -c 3 -i 0.3 host2 | tail -2"))
        lab.start()
        say("ring after", lab.wait_ring(), "s")
        Watch(lab, 25).report("100 ms between any two hosts, one way")
        say(lab.log(1), lab.daemon_status(1, "transport"))


if __name__ == "__main__":
    main()
