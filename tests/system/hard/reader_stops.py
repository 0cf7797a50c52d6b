"""A client of group "a" never reads, and somebody sends to "a". What happens to group "b"?

What should happen: for a while the ring goes slower, then the one who does not read is left out;
group "b" is served all the time.

    python -m tests.system.hard.reader_stops                                           a minute, as root
"""

import threading
import time

import unisono
from tests.system.hard.lab import Lab, arguments, say
from unisono import blocking

SECONDS = 50


def join(name: str) -> blocking.Group:
    """A member of that group, for as long as the process lives."""
    node = blocking.connect()
    node.open()
    group = node.group(name)
    group.join()
    return group


def wait_message(group: blocking.Group, timeout: float) -> bytes:
    """The content of the next message, whatever else comes before it."""
    while not isinstance(event := group.next(timeout), unisono.Message):
        pass
    return event.data


def sleep() -> None:
    """A client: joins "a" and never reads."""
    group = join("a")
    say("ready")
    time.sleep(300)
    del group


def send_much(seconds: float) -> None:
    """A client: sends to "a" as fast as it can, and reads."""
    group = join("a")
    threading.Thread(target=lambda: [None for _ in group], daemon=True).start()
    say("ready")
    end, sent, slowest = time.monotonic() + seconds, 0, 0.0
    try:
        while (begin := time.monotonic()) < end:
            group.send(b"x" * 50_000)
            sent += 1
            slowest = max(slowest, time.monotonic() - begin)
    except unisono.ClusterError as error:
        say("send:", repr(error))
    say(f"sent {sent} messages of 50 kB, the slowest in {slowest:.1f} s")


def ping(seconds: float) -> None:
    """A client: sends to "b" and waits for its own message."""
    group = join("b")
    start, done, slowest = time.monotonic(), 0, (0.0, 0.0)
    while (begin := time.monotonic()) < start + seconds:
        group.send(b"ping")
        try:
            wait_message(group, start + seconds + 5 - begin)
        except TimeoutError:
            say(f"NO ANSWER in group b within {time.monotonic() - begin:.1f} s")
            return
        slowest = max(slowest, (round(time.monotonic() - begin, 2), round(begin - start, 1)))
        done += 1
        time.sleep(0.01)
    say(f"group b: {done} round trips, the slowest {slowest[0]} s, at {slowest[1]} s")


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.form()
        say("before:", lab.client(3, ping, 8).result())
        lab.client(1, sleep).wait_ready()
        sender = lab.client(2, send_much, SECONDS).wait_ready()
        other = lab.client(3, ping, SECONDS)
        time.sleep(20)
        say("after 20 s: slowed:", lab.daemon_status(1, "ring_slowed"), lab.usage(1))
        say("with one who does not read:", other.result())
        say(sender.result(), lab.usage(1))
        say(lab.log(1))


if __name__ == "__main__":
    main()
