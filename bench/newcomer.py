"""Measure write throughput while a restarted member receives a large state transfer.

    python -m bench.newcomer [--megabytes 1000]

Prints the duration of the transfer and another member's write rate before and during it. With a 1
GB object, a run takes two minutes and needs 4 GB of memory.
"""

import argparse
import asyncio
import json
import select
import shutil
import subprocess
import sys
import tempfile
import time
from typing import Final

import unisono
from unisono import Dict

PORT: Final = 27_400
VALUE_BYTES: Final = 10_000
WINDOW: Final = 200
SECONDS_MAX: Final = 300.0


async def measure_write_rate(items: Dict, seconds: float) -> float:
    """Write batches of 100-byte values for `seconds` and return the writes per second."""
    begin, written = time.perf_counter(), 0
    while time.perf_counter() < begin + seconds:
        await asyncio.gather(*(items.set(f"small {index}", "x" * 100) for index in range(WINDOW)))
        written += WINDOW
    return written / (time.perf_counter() - begin)


async def run_member(number: int, directory: str, megabytes: int) -> None:
    """Run one member. Member 0 writes and measures; member 2 is the one that gets restarted."""
    peers = [f"127.0.0.1:{PORT + index}" for index in range(3)]
    async with unisono.embedded(
        "newcomer",
        listen=peers[number],
        peers=peers,
        key_file=f"{directory}/key",
        data_dir=f"{directory}/{number}",
    ) as cluster:
        begin = time.perf_counter()
        await cluster.ready()
        items = await cluster.open("items", Dict)
        print(json.dumps({"open_s": time.perf_counter() - begin}), flush=True)
        if number == 0:
            value = "x" * VALUE_BYTES
            for first in range(0, megabytes * 100, WINDOW):
                keys = range(first, min(first + WINDOW, megabytes * 100))
                await asyncio.gather(*(items.set(index, value) for index in keys))
            print(json.dumps({"before": await measure_write_rate(items, 3)}), flush=True)
            while not await asyncio.to_thread(sys.stdin.readline):
                pass
            while True:
                print(json.dumps({"rate": await measure_write_rate(items, 0.5)}), flush=True)
        await asyncio.sleep(SECONDS_MAX)


def main() -> int:
    """Start three members, restart the third and print the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--member", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--directory", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.member is not None:
        asyncio.run(run_member(options.member, options.directory, options.megabytes))
        return 0
    members: list[subprocess.Popen[str]] = []
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:

        def start(number: int) -> subprocess.Popen[str]:
            command = [sys.executable, "-m", "bench.newcomer", "--member", str(number)]
            command += ["--directory", directory, "--megabytes", str(options.megabytes)]
            member = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            members.append(member)
            return member

        def read(member: subprocess.Popen[str], key: str) -> float:
            assert member.stdout is not None
            return float(json.loads(member.stdout.readline())[key])

        try:
            writer, _, third = start(0), start(1), start(2)
            read(writer, "open_s")
            read(third, "open_s")
            before = read(writer, "before")
            third.kill()
            time.sleep(3)  # Let the other members detect the failure.
            shutil.rmtree(f"{directory}/2")
            assert writer.stdin is not None
            writer.stdin.write("\n")
            writer.stdin.flush()
            newcomer = start(2)
            assert newcomer.stdout is not None
            begin, rates = time.monotonic(), []
            while not select.select([newcomer.stdout], [], [], 0)[0]:
                rates.append(read(writer, "rate"))
                if time.monotonic() > begin + SECONDS_MAX:
                    raise SystemExit(f"bench: state transfer did not finish in {SECONDS_MAX} s")
            print(f"transfer of {options.megabytes} MB: {read(newcomer, 'open_s'):.1f} s")
            during = sum(rates) / len(rates)
            print(f"writes per second: {before:.0f} before, {during:.0f} during the transfer")
        finally:
            for member in members:
                member.kill()
                member.communicate()
    return 0


if __name__ == "__main__":
    sys.exit(main())
