"""The log file's file system is full.

What should happen: the daemon goes on, and counts the lines that the file lacks.

    python -m tests.system.hard.log_full                                         half a minute, as root
"""

import time

from tests.system.hard.lab import Lab, arguments, say

LOG = "/var/log/small/unisono.log"
QUICK = {"token": 1000, "token_coefficient": 0}


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(2, "udpu", totem=QUICK, logging={"to_logfile": "yes", "logfile": LOG}) as lab:
        lab.run(1, "mkdir -p /var/log/small; mount -t tmpfs -o size=8k small /var/log/small")
        lab.run(2, "mkdir -p /var/log/small")
        lab.form()
        lab.run(1, "dd if=/dev/zero of=/var/log/small/other bs=1k")
        for _ in range(7):
            lab.stop(2)
            time.sleep(0.7)
            lab.start(2)
            lab.wait_ring()
        time.sleep(11)
        written = lab.network.host(1).path(LOG).read_text().splitlines()
        printed = lab.log(1, 9_999).splitlines()
        lost = lab.daemon_status(1, "log_lines_lost")
        say(len(printed), "lines on standard error,", len(written), "in the file, lost:", lost)
        say("the file ends:", written[-1:])


if __name__ == "__main__":
    main()
