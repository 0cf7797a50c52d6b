"""The supervision of a process."""

import ctypes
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
    if "corosync" in lab.peers:
        lab.run_part("libsam", [], use_libsam, n)


def use_libsam(lab: Lab, system: str, n: int) -> None:
    """Crash once and then send heartbeats, in the children of Corosync's supervisor."""
    library, run, crashed_at = ctypes.CDLL("libsam.so.4"), ctypes.c_uint(), lab.dir / "crash"
    assert library.sam_initialize(30_000, 2) == 1  # SAM_RECOVERY_POLICY_RESTART, CS_OK
    assert library.sam_register(ctypes.byref(run)) == 1
    assert library.sam_start() == 1
    if run.value == 1:
        crashed_at.write_text(str(time.time()))
        os._exit(1)
    lab.note(
        "first restart after a crash", system, wall=time.time() - float(crashed_at.read_text())
    )
    start = time.process_time()
    for _ in range(10_000):
        library.sam_hc_send()
    lab.note("heartbeat, in the worker", system, cpu=(time.process_time() - start) / 10_000)
    library.sam_finalize()
