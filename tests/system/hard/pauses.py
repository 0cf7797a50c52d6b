"""A daemon stands still for 0.5, 2 and 30 s under load; then all of them for 5 s.

What should happen: a short pause is hardly noticed; a long one costs the others a view, and the
one that stood still comes back by itself. Clients that live on miss nothing.

    python -m tests.system.hard.pauses                                            two minutes, as root
"""

import time
from signal import SIGCONT, SIGSTOP

from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.watch import Watch


def pause(lab: Lab, seconds: float, *nodes: int) -> None:
    """SIGSTOP, and SIGCONT after a while."""
    watch = Watch(lab, seconds + 8)
    time.sleep(2)
    lab.signal(SIGSTOP, *nodes)
    time.sleep(seconds)
    lab.signal(SIGCONT, *nodes)
    watch.report(f"{'daemon 2 stands' if nodes else 'all stand'} still for {seconds:g} s")
    say("   ring of all after", lab.wait_ring(), "s")


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.form()
        for seconds in (0.5, 2, 30):
            pause(lab, seconds, 2)
        pause(lab, 5)
        say(lab.log(2, 12))


if __name__ == "__main__":
    main()
