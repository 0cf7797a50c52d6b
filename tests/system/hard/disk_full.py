"""The state directory's file system is full, and another node dies.

What should happen: the daemon lives on, says once what it cannot store, and goes into the new ring.

    python -m tests.system.hard.disk_full                                        half a minute, as root
"""

import time
from signal import SIGKILL

from tests.system.hard.lab import Lab, arguments, say

STATE = "/var/lib/corosync"


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(3, "udpu") as lab:
        for n in lab.nodes:
            lab.run(n, f"umount {STATE}; mount -t tmpfs -o size=64k,mode=755 small {STATE}")
        lab.form()
        for n in (2, 3):
            say(lab.run(n, f"cd {STATE}; dd if=/dev/zero of=other bs=4k; df . | tail -1; ls -la"))
        lab.stop(1, SIGKILL)
        time.sleep(10)
        for n in (2, 3):
            say("daemon", n, "exit status", lab.daemons[n].poll(), "members", lab.members(n))
            say(lab.log(n))


if __name__ == "__main__":
    main()
