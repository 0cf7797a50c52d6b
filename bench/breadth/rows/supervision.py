"""The supervision of a process."""

import os
import subprocess
import time

from bench.breadth.lab import Lab, row


def crash_or_report(worker):
    if worker.run <= int(worker.data):
        os._exit(1)
    start = time.process_time()
    for _ in range(10_000):
        worker.report()
    worker.store(b"%r" % ((time.process_time() - start) / 10_000))


@row(1)
def sam(lab: Lab, n: int) -> None:
    from unisono import sam

    with lab.timed("run of `true`", 5):
        for _ in range(5):
            sam.Supervisor(["true"]).run()
    with lab.timed("run of `true`", 5, "subprocess"):
        for _ in range(5):
            subprocess.run(["true"], check=True)
    script = f"date +%s.%N >>{lab.dir}/starts; test $(wc -l <{lab.dir}/starts) = 2"
    sam.Supervisor(["sh", "-c", script]).run()
    first, second = map(float, (lab.dir / "starts").read_text().split())
    lab.note("first restart after a crash", wall=second - first)
    supervisor = sam.Supervisor(crash_or_report, interval=30, data=b"0")
    supervisor.run()
    lab.note("heartbeat, in the worker", cpu=float(supervisor.data))
    with lab.timed("supervising `sleep 3`"):
        sam.Supervisor(["sleep", "3"]).run()
