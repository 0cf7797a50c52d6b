"""A fourth node is added, and the operator forgot to change the file of node 3.

What should happen: nodes 1 to 3 stay together and serve; node 4 does not break their ring again and
again; the logs name the difference.

    python -m tests.system.hard.forgotten_node                                         a minute, as root
"""

import re
import time

from tests.system.hard.lab import CONF_PATH, Lab, arguments, say

SECONDS = 45


def rings(lab: Lab, n: int) -> int:
    """How many memberships its log has told."""
    return lab.log(n, 10_000).count("A new membership")


def main() -> None:
    options = arguments(__doc__)
    options.add_argument("--transport", choices=("ust", "udpu"), default="ust")
    with Lab(4, options.parse_args().transport) as lab:
        old = re.sub(r"  node \{\n    name: host4.*?\}\n", "", lab.conf, flags=re.DOTALL)
        assert old != lab.conf
        lab.network.host(3).path(CONF_PATH).write_text(old)
        lab.start(1, 2, 3)
        say("ring of three after", lab.wait_ring(1, 2, 3), "s")
        before = {n: rings(lab, n) for n in lab.nodes[:3]}
        lab.start(4)
        serves = dict.fromkeys(lab.nodes, 0)
        for _ in range(SECONDS):
            for n in lab.nodes:
                serves[n] += lab.status(n, 1).get("quorate", False)
            time.sleep(1)
        new = {n: rings(lab, n) - before.get(n, 0) for n in lab.nodes}
        say(f"new memberships in {SECONDS} looks: {new}; quorate in: {serves}")
        for n in (1, 3, 4):
            say(f"-- {n}\n{lab.log(n, 7)}")


if __name__ == "__main__":
    main()
