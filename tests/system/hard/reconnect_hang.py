"""Blocking clients that reconnect, with a thread that reads and one that sends for each group.

The daemon is killed and started again some times. What should happen: every thread goes on.

    python -m tests.system.hard.reconnect_hang [ROUNDS]                              two minutes, as root
"""

import sys
import threading
import time
from signal import SIGKILL

from tests.system.hard.lab import Lab, arguments, say
from unisono import blocking

GROUPS = 15
CLIENTS = 3
SILENT_SECONDS = 5


def talk() -> None:
    """A client: says on request how many of its threads hear, and send, nothing any more."""
    node = blocking.connect(protocol="stream", reconnect=True, timeout=30)
    node.open()
    heard, sent = [0.0] * GROUPS, [0.0] * GROUPS

    def read(number: int, group: blocking.Group) -> None:
        for _ in group:
            heard[number] = time.monotonic()

    def send(number: int, group: blocking.Group) -> None:
        while True:
            group.send(b"x")
            sent[number] = time.monotonic()
            time.sleep(0.01)

    for number in range(GROUPS):
        group = node.group(f"group {number}")
        group.join()
        for program in (read, send):
            threading.Thread(target=program, args=(number, group), daemon=True).start()
    say("ready")
    for _ in sys.stdin:
        limit = time.monotonic() - SILENT_SECONDS
        say(sum(at < limit for at in heard), sum(at < limit for at in sent))


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("rounds", nargs="?", type=int, metavar="ROUNDS", default=12)
    rounds = options.parse_args().rounds
    with Lab(1) as lab:
        lab.form()
        clients = [lab.client(1, talk).wait_ready() for _ in range(CLIENTS)]
        for number in range(1, rounds + 1):
            lab.stop(1, SIGKILL)
            time.sleep(0.3)
            lab.start(1)
            lab.wait_ring()
            time.sleep(SILENT_SECONDS + 3)
            deaf = mute = 0
            for client in clients:
                client.say("?")
                one, two = map(int, client.line().split())
                deaf, mute = deaf + one, mute + two
            pairs = GROUPS * CLIENTS
            say(f"restart {number}: of {pairs} pairs {deaf} hear and {mute} send nothing")


if __name__ == "__main__":
    main()
