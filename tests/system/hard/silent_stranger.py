"""A local user opens connections to unisonod's own socket and says nothing; then a node dies.

What should happen: silent connections are closed, the oldest first, and the user who opens them is
the only one who notices; the daemon keeps descriptors for itself and goes into the new ring.

    python -m tests.system.hard.silent_stranger                                  half a minute, as root
"""

import socket
import time
from collections import deque
from signal import SIGKILL

from tests.system.hard.lab import Lab, arguments, say
from unisono._client.discovery import connect_stream, stream_endpoint

SECONDS = 20
HELD_MAX = 900
NOBODY = ("setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups")


def open_silently() -> None:
    """A client without a word."""
    endpoint = stream_endpoint(None)
    held: deque[socket.socket] = deque()
    opened, refused, end = 0, "", time.monotonic() + SECONDS
    while time.monotonic() < end:
        for _ in range(40):
            try:
                held.append(connect_stream(endpoint))
                opened += 1
            except OSError as error:
                refused = str(error)
        while len(held) > HELD_MAX:
            held.popleft().close()
        time.sleep(0.1)
    say("opened", opened, "refused:", refused)


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.start(prefix=("prlimit", "--nofile=1024:4096"))
        lab.wait_ring()
        strangers = [lab.client(n, open_silently, prefix=NOBODY) for n in (1, 2, 1, 2)]
        time.sleep(4)
        say({n: lab.usage(n) for n in (1, 2)})
        lab.stop(3, SIGKILL)
        say("node 3 killed: ring of the others after", lab.wait_ring(1, 2), "s")
        for stranger in strangers:
            say(stranger.result())
        for n in (1, 2):
            say("daemon", n, "exit status", lab.daemons[n].poll(), "|", lab.log(n, 2))


if __name__ == "__main__":
    main()
