"""One host does not hear another, which hears it: a firewall rule, or half a broken cable.

What should happen: a majority that hears each other both ways serves soon and goes on serving;
nobody is quorate apart from it; after the rule is gone all are together again.

    python -m tests.system.hard.one_way [--way 1-2] [--transport ust]                 two minutes, as root
"""

import time

from tests.system.hard.lab import Lab, arguments, say


def look(lab: Lab, n: int) -> str:
    """Who it believes to be with, and whether that is enough."""
    status = lab.status(n, 2)
    if "error" in status:
        return str(status["error"])[:40]
    members = "".join(map(str, status["members"]))
    return f"{'quorate' if status['quorate'] else 'no quorum'} {members}"


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("--transport", choices=("ust", "udpu"), default="ust")
    options.add_argument("--way", default="1-2", help="who is not heard, and by whom")
    given = options.parse_args()
    sender, deaf = map(int, given.way.split("-"))
    with Lab(3, given.transport) as lab:
        lab.form()
        lab.filter(deaf, f"ip saddr {lab.network.addresses(sender)[0]}")
        begin = time.monotonic()
        for _ in range(7):
            time.sleep(6)
            say(f"{time.monotonic() - begin:4.0f} s", {n: look(lab, n) for n in lab.nodes})
        lab.filter(deaf)
        say("healed: ring of all after", lab.wait_ring(), "s")
        say(lab.log(sender, 8))


if __name__ == "__main__":
    main()
