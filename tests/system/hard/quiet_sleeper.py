"""A client of group "a" is stopped (SIGSTOP), and 10 MB are sent to "a". How fast is group "b"?

What should happen: as fast as without the sleeper, at once. Measured by turns, since other programs
on the machine cost more than that; the median counts.

    python -m tests.system.hard.quiet_sleeper [PAIRS]                      half a minute a pair, as root
"""

import signal
import statistics
import threading
import time

import unisono
from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.reader_stops import join, sleep

SECONDS = 4
BURST = 200


def burst(count: int) -> None:
    """A client: sends so many messages to "a", as far as it may, and leaves."""
    group = join("a")
    threading.Thread(target=lambda: [None for _ in group], daemon=True).start()
    threading.Thread(
        target=lambda: [group.send(b"x" * 50_000) for _ in range(count)], daemon=True
    ).start()
    say("ready")
    time.sleep(300)


def flood(size: int, seconds: float) -> None:
    """A client: sends to "b" and counts what comes back."""
    group = join("b")
    got = 0

    def read() -> None:
        nonlocal got
        for event in group.batches():
            if isinstance(event, unisono.Batch):
                got += len(event.payloads)

    threading.Thread(target=read, daemon=True).start()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        group.send_many([b"m" * size] * 20)
    say(round(got / seconds))


def rates(lab: Lab) -> list[int]:
    """Messages a second of 1 kB and of 60 kB."""
    return [int(lab.client(3, flood, size, SECONDS).result()) for size in (1_000, 60_000)]


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("pairs", nargs="?", type=int, default=5)
    pairs = options.parse_args().pairs
    with Lab() as lab:
        lab.form()
        rates(lab)  # the first run warms up
        shares = []
        for _ in range(pairs):
            without = rates(lab)
            sleeper = lab.client(1, sleep).wait_ready()
            sleeper.process.send_signal(signal.SIGSTOP)
            sender = lab.client(2, burst, BURST).wait_ready()
            time.sleep(1)
            beside = rates(lab)
            shares.append([one / other for one, other in zip(beside, without, strict=True)])
            held = lab.status(1).get("groups_held")
            say(f"without {without}, beside the sleeper {beside} messages/s; held: {held}")
            sender.kill()
            sleeper.kill()
        medians = [f"{statistics.median(share):.0%}" for share in zip(*shares, strict=True)]
        say("beside the sleeper, of the rate without it: 1 kB, 60 kB:", *medians)
        say(lab.log(1))


if __name__ == "__main__":
    main()
