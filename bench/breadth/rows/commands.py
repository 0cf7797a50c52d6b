"""The start of the commands and of the clients."""

import subprocess
import sys

from bench.breadth.data import key
from bench.breadth.lab import BIN, Lab, row
from bench.breadth.rings import rings


@row(1)
def start_up(lab: Lab, n: int) -> None:
    lab.fill("d", 10)

    def repeat(step, *argv, system="unisono"):
        lab.run(*argv)
        with lab.timed(step, 5, system):
            for _ in range(5):
                lab.run(*argv)

    python, url = (sys.executable, "-c"), ("--url", lab.url)
    repeat("import unisono", *python, "import unisono")
    repeat("import unisono", *python, "pass", system="python")
    repeat(
        "import the blocking client",
        *python,
        "from unisono import blocking; blocking.connect, blocking.Dict",
    )
    repeat("import the blocking client", *python, "import redis", system="redis0")
    repeat("import the asyncio client", *python, "import unisono; unisono.connect, unisono.Dict")
    repeat("data get", BIN / "unisono", "data", "get", "d", key(1), *url)
    repeat("data set", BIN / "unisono", "data", "set", "d", "k", "v", *url)
    repeat("lock -- true", BIN / "unisono", "lock", "l", *url, "--", "true")
    repeat("admin status", BIN / "unisono", "admin", "status", *url)
    repeat("--help", BIN / "unisono", "--help")
    if lab.etcd:
        for step, *arguments in (
            ("data get", "get", "ready"),
            ("data set", "put", "k", "v"),
            ("lock -- true", "lock", "l", "true"),
        ):
            repeat(step, *lab.etcd.command, *arguments, system="etcd")


@row(3)
def tools(lab: Lab, n: int) -> None:
    """The tools on a ring of `n` nodes."""
    for system, host in rings(lab, n):
        calls = {}
        for name, *arguments in (
            ("quorumtool", "-l"),
            ("cfgtool", "-s"),
            ("cmapctl", "-g", "totem.version"),
            ("cmapctl",),
            ("cmapctl", "-m", "stats"),
            ("cpgtool",),
        ):
            theirs = f"/usr/sbin/corosync-{name}", *arguments
            calls[step := " ".join([name, *arguments])] = (
                (BIN / "unisono", "corosync", name, *arguments) if system == "unisono" else theirs
            )
            if "-g" not in arguments and name != "cpgtool":
                calls[f"Corosync's {step}"] = theirs
        if system == "unisono":
            calls |= {"status": (BIN / "unisono", "status"), "doctor": (BIN / "unisono", "doctor")}
        for step, command in calls.items():
            argv, count = [*map(str, [*host, *command])], 1 if step == "doctor" else 3
            subprocess.run(argv, check=False, capture_output=True, timeout=120)
            with lab.timed(step, count, system):
                for _ in range(count):
                    subprocess.run(argv, check=False, capture_output=True, timeout=120)
