"""Three clients send messages of 1 MiB at once, each with a thread that reads.

What should happen: all get the same messages; no daemon disconnects a client that reads.

    python -m tests.system.hard.big_messages                                        a minute, as root
"""

from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.stopped_client import exchange, numbers

LARGEST = (1 << 20) - 20


def main() -> None:
    arguments(__doc__).parse_args()
    with Lab() as lab:
        lab.form()
        for size in (LARGEST, 300_000):
            say(f"messages of {size} bytes")
            exchange([lab.client(n, numbers, "stream", 10, 0, size) for n in lab.nodes])
            for n in lab.nodes:
                refused = [line for line in lab.log(n, 30).splitlines() if "Client" in line]
                say("  daemon", n, lab.usage(n)["rss_mb"], "MB", refused)


if __name__ == "__main__":
    main()
