"""Network trouble on three nodes, one kind after the other, with a client on each host.

What should happen: who hears the others stays with them, everybody else comes back by itself, and
no client that lived on misses a message.

    python -m tests.system.hard.network [KIND...]                                    four minutes, as root
"""

import time
from collections.abc import Callable
from functools import partial

from tests.system.hard.lab import Lab, arguments, say
from tests.system.hard.watch import Watch

LOSS = "meta l4proto udp numgen random mod 1000 < {}"
AFTER_SECONDS = 12


def on_interface(lab: Lab, n: int, command: str) -> None:
    lab.network.host(n).ip(command)


def on_all(lab: Lab, action: Callable[[int], None]) -> None:
    for n in lab.nodes:
        action(n)


def kinds(lab: Lab) -> dict[str, tuple[str, float, Callable[[], None], Callable[[], None]]]:
    """What happens, for how long, how it begins and how it ends."""
    link, address = partial(on_interface, lab, 2), f"{lab.network.addresses(2)[0]}/24 dev eth0"
    open_2 = partial(lab.filter, 2)
    from_1 = f"ip saddr {lab.network.addresses(1)[0]}"

    def set_mtu(size: int) -> Callable[[], None]:
        return lambda: on_all(lab, lambda n: on_interface(lab, n, f"link set eth0 mtu {size}"))

    def lose(share: int) -> Callable[[], None]:
        rule = LOSS.format(share) if share else ""
        return lambda: on_all(lab, lambda n: lab.filter(n, rule))

    return {
        "interface": (
            "eth0 of node 2 is down",
            10,
            partial(link, "link set eth0 down"),
            partial(link, "link set eth0 up"),
        ),
        "address": (
            "the address of node 2 is gone",
            10,
            partial(link, f"addr del {address}"),
            partial(link, f"addr add {address}"),
        ),
        "mtu": ("the MTU of all is 1280 instead of 1500", 10, set_mtu(1280), set_mtu(1500)),
        "loss": ("all lose 30 %", 20, lose(300), lose(0)),
        "loss-at-one": (
            "node 2 loses 60 % of what comes in",
            20,
            partial(lab.filter, 2, LOSS.format(600)),
            open_2,
        ),
        "one-way": ("node 2 does not hear node 1", 25, partial(lab.filter, 2, from_1), open_2),
        "large": (
            "node 2 hears no packets above 600 bytes",
            25,
            partial(lab.filter, 2, "meta length > 600"),
            open_2,
        ),
    }


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("kinds", nargs="*", metavar="KIND", help="default: all; see `kinds`")
    only = options.parse_args().kinds
    with Lab() as lab:
        lab.form()
        for name, (title, seconds, begin, end) in kinds(lab).items():
            if only and name not in only:
                continue
            watch = Watch(lab, seconds + AFTER_SECONDS)
            begin()
            time.sleep(seconds)
            members = {n: lab.members(n) for n in lab.nodes}
            end()
            watch.report(f"{name}: {title} for {seconds} s")
            say("   members at its end:", members, "| ring of all after", lab.wait_ring(), "s")


if __name__ == "__main__":
    main()
