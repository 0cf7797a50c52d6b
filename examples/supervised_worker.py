"""Count under supervision, and resume after a crash or a hang.

    python examples/supervised_worker.py

Try `kill -KILL PID` or `kill -STOP PID` on the process ID that the worker prints.
"""

import argparse
import os
import signal
import time

from unisono import sam

STEPS = 60


def work(worker: sam.Worker) -> None:
    for step in range(int(worker.data or b"0") + 1, STEPS + 1):
        time.sleep(1)  # the work
        worker.store(str(step).encode())  # the next run resumes after this step
        print(f"step {step} in process {os.getpid()}", flush=True)
        worker.report()  # a heartbeat


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--quorum", action="store_true", help="run only while the node is quorate")
    supervisor = sam.Supervisor(work, interval=5, quorum=parser.parse_args().quorum)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: supervisor.stop())
    print(supervisor.run())
