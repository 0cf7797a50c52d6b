"""Three daemons for as long as you like, with steady clients and others that come and go.

What should happen: nothing is missing; memory, descriptors and threads of daemons and clients stay
what they were after the first minutes.

    python -m tests.system.hard.soak SECONDS                                                     as root
"""

import random
import time

import unisono
from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.reader_stops import wait_message
from unisono import blocking

LOOK_SECONDS = 60


def steady(seconds: float, protocol: str) -> None:
    """A client with one thread: sends, then takes what is there."""
    node = blocking.connect(protocol=protocol)
    node.open()
    group = node.group("soak")
    group.join()
    say("ready")
    last: dict[unisono.Member, int] = {}
    sent = got = missing = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        group.send(b"%d " % sent + b"x" * (300 if sent % 200 else 200_000))
        sent += 1
        until = time.monotonic() + 0.02
        while (left := until - time.monotonic()) > 0:
            try:
                event = group.next(left)
            except TimeoutError:
                break
            if isinstance(event, unisono.Message):
                number = int(event.data.split()[0])
                missing += number != last.get(event.sender, number - 1) + 1
                last[event.sender] = number
                got += 1
    say(protocol, "sent", sent, "got", got, "missing", missing)


def come_and_go(seconds: float) -> None:
    """A client that joins, sends, reads, leaves and asks, again and again."""
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        with (
            blocking.connect(protocol=random.choice(["stream", "qb"])) as node,
            node.group(f"group {random.randrange(20)}") as group,
        ):
            group.send(b"x" * 1_000)
            wait_message(group, 5)
        with blocking.connect(protocol="stream") as node:
            node.status()
        count += 1
        time.sleep(0.2)
    say("came and went", count, "times")


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("seconds", type=int, metavar="SECONDS")
    seconds = options.parse_args().seconds
    with Lab() as lab:
        lab.form()
        say("before", {n: lab.usage(n) for n in lab.nodes})
        clients = [
            lab.client(n, steady, seconds, protocol).wait_ready()
            for n in lab.nodes
            for protocol in ("stream", "qb")
        ]
        clients += [lab.client(n, come_and_go, seconds) for n in lab.nodes]
        begin = time.monotonic()
        while (left := begin + seconds - time.monotonic()) > 0:
            time.sleep(min(left, LOOK_SECONDS))
            usages = {n: tuple(lab.usage(n).values()) for n in lab.nodes}
            say(f"{time.monotonic() - begin:.0f} s", usages)
        for client in clients:
            say(client.result())
        say("after", {n: lab.usage(n) for n in lab.nodes})
        say(lab.log(1))


if __name__ == "__main__":
    main()
