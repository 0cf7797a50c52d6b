"""Restarts a program whenever it exits, like `Restart=always` in systemd.service(5).

Usage: supervisor.py COMMAND...

The program is killed when the supervisor exits.
"""

import subprocess
import sys
import time

RESTART_SECONDS = 0.1
"""The systemd default for RestartSec."""


def main() -> None:
    while True:
        subprocess.run(["setpriv", "--pdeathsig", "KILL", *sys.argv[1:]], check=False)
        time.sleep(RESTART_SECONDS)


if __name__ == "__main__":
    main()
