"""Measure the CPU time of the Corosync tools that pcs and monitoring run all the time.

Every directory holds one installation's `corosync-*` programs. They take turns against the same
three-node ring, beside Corosync's own tools and an interpreter that does nothing.
"""

import argparse
import os
import statistics
import sys
from pathlib import Path
from typing import Final

from bench.engine.ring import form
from bench.pairs import Ratio, alternate

COMMANDS: Final = (
    "corosync-cfgtool -s",
    "corosync-quorumtool -s",
    "corosync-cmapctl -g totem.cluster_name",
)
COROSYNC_DIR: Final = Path("/usr/sbin")
SECONDS_MAX: Final = 600
ENVIRONMENT: Final = {"LC_ALL": "C"}
"""As under pcs. In particular, no variable changes where Python looks for bytecode."""


def cpu_ms(argv: list[str]) -> float:
    """Run a program and return its user and system time."""
    discard = (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)
    pid = os.posix_spawn(argv[0], argv, ENVIRONMENT, file_actions=[discard])
    _, status, usage = os.wait4(pid, 0)
    if status:
        sys.exit(f"{' '.join(argv)} failed with wait status {status}")
    return (usage.ru_utime + usage.ru_stime) * 1000


def summary(values: list[float]) -> str:
    """Format the median and the range."""
    median, low, high = (f"{f(values):.1f}" for f in (statistics.median, min, max))
    return f"{median} ({low} to {high})"


def report(directories: list[Path], rounds: int) -> None:
    """Print each tool's times, and their ratios to the first directory's in the same round."""
    labels = [*map(str, directories), str(COROSYNC_DIR), "python -S -c pass"]
    for command in COMMANDS:
        name, *arguments = command.split()
        programs = [[str(path / name), *arguments] for path in (*directories, COROSYNC_DIR)]
        programs.append([sys.executable, "-S", "-c", "pass"])
        runs = alternate(dict(enumerate(programs)), cpu_ms, rounds)
        print(command)
        for label, times in zip(labels, runs.values(), strict=True):
            ratio = Ratio.of(times, runs[0]).describe()
            print(f"  {label:<32} {summary(times):>24} ms   {ratio}")


def main() -> int:
    """Form a ring, and run the measurement on its first host."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIR")
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--here", action="store_true", help="use the daemon of this host")
    options = parser.parse_args()
    directories = [path.absolute() for path in options.directories]
    if options.here:
        report(directories, options.rounds)
        return 0
    with form("uuu", knet=True, clear=False, mtu=1500, loss=0) as lab:
        # Entering the host's mount namespace changes the working directory.
        python = ("env", "-C", str(Path.cwd()), sys.executable, "-m", "bench.engine.tools")
        arguments = ("--here", f"--rounds={options.rounds}", *map(str, directories))
        done = lab.run(1, *python, *arguments, timeout=SECONDS_MAX)
    print(done.stdout + done.stderr, end="")
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
