"""Eight daemons start at once, and make more rings within ten seconds than the log tells.

What should happen: the last membership in each log is the one that holds.

    python -m tests.system.hard.log_lies                                               a minute, as root
"""

import time

from tests.system.hard.lab import Lab, arguments, say


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab(8, "udpu") as lab:
        lab.start()
        say("ring of 8 after", lab.wait_ring(), "s")
        time.sleep(45)
        for n in lab.nodes:
            told = [line for line in lab.log(n, 1_000).splitlines() if "] Members" in line][-1]
            verdict = "" if told.endswith(" ".join(map(str, lab.nodes))) else "  <-- NOT SO"
            say("node", n, "is in", lab.members(n), "| last in its log:", told, verdict)


if __name__ == "__main__":
    main()
