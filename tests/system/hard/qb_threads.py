"""Over libqb's protocol: one thread reads and one sends, as examples/chat.py does it.

What should happen: everything that is sent comes back.

    python -m tests.system.hard.qb_threads                                             a minute, as root
"""

import threading
import time

import unisono
from tests.system.hard.lab import Lab, arguments, say
from unisono import blocking

COUNT = 3_000


def chat() -> None:
    """A client with two threads."""
    got = sent = 0
    with blocking.connect(protocol="qb") as node, node.group("chat") as group:

        def read() -> None:
            nonlocal got
            while got < COUNT:
                got += isinstance(group.next(5), unisono.Message)

        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        try:
            for sent in range(1, COUNT + 1):
                group.send(b"line %d" % sent)
                time.sleep(0.002)
        except unisono.ClusterError as error:
            say("sender:", repr(error))
        reader.join(10)
    say("sent", sent, "got", got)


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(1, "udpu") as lab:
        lab.form()
        for _ in range(5):
            say(lab.client(1, chat).result())
        say(lab.log(1))


if __name__ == "__main__":
    main()
