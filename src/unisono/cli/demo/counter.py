"""The supervised program of `unisono dev demo sam`, and its supervisor.

Usage: python -m unisono.cli.demo.counter INSTANCE
"""

import itertools
import os
import signal
import sys
import time

from unisono import sam


def count(worker: sam.Worker) -> None:
    """Print ten steps per second, continuing after the last step of the previous run."""
    for step in itertools.count(int(worker.data or b"0") + 1):
        os.write(1, f"step {step} in process {os.getpid()}\n".encode())
        worker.store(str(step).encode())
        worker.report()
        time.sleep(0.1)


def main() -> None:
    """Supervise `count` until SIGTERM."""
    supervisor = sam.Supervisor(
        count, interval=2, grace=0.5, quorum=True, quorum_timeout=3, instance=sys.argv[1]
    )
    signal.signal(signal.SIGTERM, lambda *_: supervisor.stop())
    supervisor.run()


if __name__ == "__main__":
    main()
