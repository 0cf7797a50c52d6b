"""What the machine does to one daemon of three (node 2), with clients on all hosts.

What should happen: the daemon lives on, or ends with a reason in its log, and the two others serve
all the time. `clock` needs Debian's faketime.

    python -m tests.system.hard.machine [CASE...]                                    five minutes, as root
"""

import re
import subprocess
import sys
import time
from pathlib import Path
from signal import SIGKILL

import unisono
from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.reader_stops import send_much, sleep
from tests.system.hard.watch import Watch
from unisono import blocking

FAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1"
BUSY = "import time\nend = time.monotonic() + 15\nwhile time.monotonic() < end: pass"
LOG = "/var/log/small/unisono.log"


def report(lab: Lab, title: str, watch: Watch | None = None) -> None:
    """How node 2 is."""
    if watch:
        watch.report(title)
    else:
        say("==", title)
    say("   exit status", lab.daemons[2].poll(), "members", lab.members(1), "\n" + lab.log(2))


def clock() -> None:
    """The wall clock jumps."""
    env = {"LD_PRELOAD": FAKETIME, "FAKETIME_TIMESTAMP_FILE": "/run/time", "FAKETIME_NO_CACHE": "1"}
    env |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "DONT_FAKE_MONOTONIC": "1"}
    with Lab() as lab:
        time_file = lab.network.host(2).path("/run/time")
        time_file.write_text("+0")
        lab.start(1, 3)
        lab.start(2, env=env)
        lab.wait_ring()
        watch = Watch(lab, 22)
        for step in ("-1d", "+2d"):
            time.sleep(5)
            time_file.write_text(step)
        report(lab, "the wall clock of daemon 2: a day back, then two days on", watch)


def connect_until_refused() -> None:
    """A client: opens connections until there is no more."""
    nodes = []
    try:
        while True:
            nodes.append(blocking.connect(timeout=1, protocol="stream"))
            nodes[-1].open()
    except (unisono.ClusterError, OSError) as error:
        say(len(nodes), repr(error))
    time.sleep(30)


def descriptors() -> None:
    """There are no descriptors left."""
    with Lab() as lab:
        lab.start(1, 3)
        lab.start(2, prefix=("prlimit", "--nofile=64:64"))
        lab.wait_ring()
        say(lab.client(2, connect_until_refused).line(), lab.usage(2))
        lab.stop(3, SIGKILL)
        time.sleep(8)
        report(lab, "64 descriptors, all taken; then node 3 dies")


def memory() -> None:
    """There is no memory left."""
    with Lab() as lab:
        lab.form()
        pid = lab.daemons[2].pid
        size = re.search(r"VmSize:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
        assert size is not None
        limit = (int(size[1]) + 20_000) * 1024
        subprocess.run(["prlimit", f"--as={limit}", "--pid", str(pid)], check=True)
        lab.client(2, sleep).wait_ready()
        say(lab.client(1, send_much, 15).wait_ready().result())
        report(lab, "20 MB more than it has, and a client of it does not read")


def processor() -> None:
    """Others take all processor time."""
    with Lab() as lab:
        lab.form()
        subprocess.run(["renice", "-n", "19", "-p", str(lab.daemons[2].pid)], check=True)
        watch = Watch(lab, 25)
        for process in [subprocess.Popen([sys.executable, "-c", BUSY]) for _ in range(3)]:
            process.wait()
        report(lab, "daemon 2 at nice 19 beside three busy loops for 15 s", watch)


def log_full() -> None:
    """The log's file system is full."""
    with Lab(logging={"to_logfile": "yes", "logfile": LOG}) as lab:
        for n in lab.nodes:
            lab.run(n, "mkdir -p /var/log/small; mount -t tmpfs -o size=8k small /var/log/small")
        lab.form()
        lab.run(2, "dd if=/dev/zero of=/var/log/small/other bs=1k")
        watch = Watch(lab, 15)
        lab.stop(3, SIGKILL)
        time.sleep(3)
        lab.start(3)
        report(lab, "the file system of the log is full at node 2", watch)
        say("   lines lost:", lab.daemon_status(2, "log_lines_lost"))


def read_only() -> None:
    """The state directory cannot be written."""
    with Lab() as lab:
        lab.form()
        lab.run(2, "mount -o remount,ro /var/lib/corosync")
        lab.stop(3, SIGKILL)
        time.sleep(8)
        report(lab, "the state directory of node 2 is read-only; then node 3 dies")


def rolling_restart() -> None:
    """Each daemon is restarted in turn."""
    with Lab() as lab:
        lab.form()
        watch = Watch(lab, 50)
        for n in lab.nodes * 2:
            status = lab.stop(n)
            lab.start(n)
            say(f"   daemon {n}: exit status {status}, all again after", lab.wait_ring(), "s")
        report(lab, "each daemon restarted in order, twice, under load", watch)


def power_cut() -> None:
    """All end at once and are started again."""
    with Lab() as lab:
        for _ in range(3):
            lab.start()
            say("== all started at once: ring after", lab.wait_ring(), "s")
            for n in lab.nodes:
                lab.stop(n, SIGKILL)
        for n in lab.nodes:
            lab.network.host(n).path(f"/var/lib/corosync/ringid_{n}").write_bytes(b"")
        lab.start()
        say("== the same with empty ring-id files:", lab.wait_ring(), "s")


CASES = (clock, descriptors, memory, processor, log_full, read_only, rolling_restart, power_cut)


def main() -> None:
    options = arguments(__doc__)
    names = [case.__name__ for case in CASES]
    options.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(names))
    only = options.parse_args().cases or names
    for case in CASES:
        if case.__name__ in only:
            case()


if __name__ == "__main__":
    main()
