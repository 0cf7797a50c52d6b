"""Measure how long a member with a large store takes to rejoin its cluster.

Run `python -m bench.recovery` as an ordinary user. Three durable members run on loopback. One is
stopped, misses 1,000 writes and restarts. Then it loses its disk and restarts again while another
member writes as fast as it can. With `--beside`, another checkout is measured in the same way.
"""

import argparse
import json
import select
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from bench.objects import process, read_line

LOAD: Final = Path("bench", "recovery_load.py")
"""The member program. Each checkout runs its own, which matches its API."""
POLL_SECONDS: Final = 0.02
MISSED_WRITES: Final = 1_000
BASELINE_SECONDS: Final = 5.0


def call(member: subprocess.Popen[bytes], *command: object) -> Any:
    """Run a command of `recovery_load.Load` in a member and return its result."""
    assert member.stdin is not None
    member.stdin.write(json.dumps(command).encode() + b"\n")
    member.stdin.flush()
    return json.loads(read_line(member))


def stop(member: subprocess.Popen[bytes]) -> None:
    """Let a member close its node and exit."""
    assert member.stdin is not None
    member.stdin.close()
    member.wait()


def write_rate(before: list[float], after: list[float]) -> int:
    """Return the writes per second between two results of `progress`."""
    return round((after[1] - before[1]) / (after[0] - before[0]))


def find_longest_pause(writer: subprocess.Popen[bytes], member: subprocess.Popen[bytes]) -> float:
    """Return the longest time in seconds without a completed write, until `member` has joined."""
    assert member.stdout is not None
    longest, (since, written) = 0.0, call(writer, "progress")
    while not select.select([member.stdout], [], [], POLL_SECONDS)[0]:
        now, count = call(writer, "progress")
        longest = max(longest, now - since)
        if count > written:
            since, written = now, count
    return round(longest, 2)


def measure(checkout: Path, megabytes: int, value_bytes: int) -> dict[str, float]:
    """Run both scenarios with the code in `checkout`."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:

        def start(number: int) -> subprocess.Popen[bytes]:
            command = [sys.executable, checkout / LOAD, number, directory]
            return stack.enter_context(process(command, {"PYTHONPATH": str(checkout / "src")}))

        def rejoin() -> tuple[subprocess.Popen[bytes], float, int, float]:
            started, member = time.monotonic(), start(2)
            pause_s = find_longest_pause(writer, member)
            received = int(read_line(member))
            return member, round(time.monotonic() - started, 2), received, pause_s

        writer, _, member = members = [start(number) for number in range(3)]
        for each in members:
            read_line(each)
        print(f"{checkout}: storing {megabytes} MB", file=sys.stderr)
        call(writer, "fill", megabytes * 10**6 // value_bytes, value_bytes)
        call(member, "count")
        stop(member)
        call(writer, "write", MISSED_WRITES)
        print(f"{checkout}: restarting a member", file=sys.stderr)
        member, restart_s, restart_bytes, _ = rejoin()
        assert call(member, "count") == call(writer, "count")

        stop(member)
        shutil.rmtree(Path(directory, "2"))
        call(writer, "start_writing")
        first = call(writer, "progress")
        time.sleep(BASELINE_SECONDS)
        second = call(writer, "progress")
        print(f"{checkout}: replacing its disk", file=sys.stderr)
        member, transfer_s, transfer_bytes, pause_s = rejoin()
        third = call(writer, "progress")
        assert call(member, "count") == call(writer, "count")
        return {
            "restart_s": restart_s,
            "restart_received_bytes": restart_bytes,
            "transfer_s": transfer_s,
            "transfer_received_bytes": transfer_bytes,
            "writes_per_s_before": write_rate(first, second),
            "writes_per_s_during": write_rate(second, third),
            "longest_pause_s": pause_s,
        }


def main() -> None:
    """Run the benchmark and print the results as JSON."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--megabytes", type=int, default=1_000, help="size of the store")
    parser.add_argument("--value-bytes", type=int, default=10_000, help="size of each value")
    parser.add_argument("--beside", type=Path, help="another checkout to measure afterwards")
    options = parser.parse_args()
    for checkout in filter(None, (Path(__file__).parents[1], options.beside)):
        results = measure(checkout, options.megabytes, options.value_bytes)
        print(json.dumps({"checkout": str(checkout), **results}), flush=True)


if __name__ == "__main__":
    main()
