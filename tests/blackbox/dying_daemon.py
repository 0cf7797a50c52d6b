"""A process that records 50,000 events per second until test_crash_dumper.py kills it.

Usage: `python dying_daemon.py DIRECTORY COUNTER_FILE CELLS`.

It prints its crash dumper's PID once both
are running. The counter file always holds the last recorded number.
"""

import mmap
import resource
import struct
import sys
import time
from pathlib import Path

from unisono.blackbox.crash_dumper import CrashDumper
from unisono.blackbox.recorder import Blackbox

BURST = 50
BURST_SECONDS = 0.001
TEXT_EVERY = 100
EVENT = 211


def main() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    recorder = Blackbox(3, cells=int(sys.argv[3]))
    dumper = CrashDumper(Path(sys.argv[1]))
    if not (recorder.open() and dumper.start(recorder)):
        sys.exit("no recorder or no crash dumper")
    with open(sys.argv[2], "r+b") as file:
        counter = mmap.mmap(file.fileno(), 8)
    recorder.catch_fatal_signals()
    print(dumper.pid, flush=True)
    number = 0
    due = time.monotonic()
    while True:
        for _ in range(BURST):
            number += 1
            recorder.record(EVENT, 3, number, "text" if number % TEXT_EVERY == 0 else "")
            struct.pack_into("<Q", counter, 0, number)
        due += BURST_SECONDS
        time.sleep(max(0.0, due - time.monotonic()))


if __name__ == "__main__":
    main()
