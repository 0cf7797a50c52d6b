"""What the AIS services promise about users, how they keep it, and the tests that show it.

Interface:   `PROMISES`; `find_tests` of an attack's number, or of `folder: test` as in `ATTACKS`.
Invariants:  every test that is named exists; docs/reference/ais-promises.md is made from this.
"""

import re
from pathlib import Path
from typing import Final, NamedTuple

from tests.ais.daemon.attacks import ATTACKS

TESTS: Final = Path(__file__).parents[2]


class Promise(NamedTuple):
    """One of them."""

    text: str
    method: str
    attacks: tuple[int, ...]
    """By their numbers in `ATTACKS`."""
    tests: tuple[str, ...] = ()
    """Others."""


PROMISES: Final = (
    Promise(
        "Nobody can make a program act by posing as somebody else: all that it receives says who "
        "sent it.",
        "The kernel says who connects, and who writes each time. The daemon of that node adds it "
        "to the request, and all others take it from no other node. What a program says about "
        "itself stands apart.",
        (12, 13, 22, 23, 30, 31, 32, 33, 34, 35, 36, 37, 39, 40, 41),
        (
            "ais/client: test_event_when_published...",
            "ais/client: test_queue_when_called...",
            "ais/client: test_lock_when_held...",
        ),
    ),
    Promise(
        "Nobody receives what is not for him.",
        "Every object has a policy, without which only the same user and group may use it. It "
        "holds for what is kept, too, and ends openings when it is narrowed.",
        (2, 9, 14, 15, 20, 21),
        ("ais/services: test_d_evt_5_...",),
    ),
    Promise(
        "Programs need no change to be protected: who may use the services at all is configured.",
        "`ais.admit` lists users, groups and nodes. Whoever is not in it is refused before "
        "anything is read from him.",
        (1, 43, 44),
    ),
    Promise(
        "Nobody but the cluster says who its members are.",
        "Programs can ask for members, and change nothing about them. A program talks only to a "
        "daemon of root, of its own user, or of the user whom root has appointed. A node speaks "
        "for itself alone.",
        (38, 39),
        ("ais/services: test_d_clm_2_...", "ais/daemon: test_daemon_when_it_says_that_another..."),
    ),
    Promise(
        "A checkpoint is for programs with the effective user and group of whoever created it, "
        "unless he says otherwise; and whoever opens it can say whose it has to be.",
        "The default policy, `policy` of the creator, and `expect` of the others. Rights are "
        "checked when it is opened, and the way in which it was opened at every request.",
        (2, 3, 4, 5, 6, 7, 8),
        (
            "ais/client: test_checkpoint_when_its_owner_is_another...",
            "ais/services: test_owner_when_somebody_else...",
            "system/examples: test_session_table...",
        ),
    ),
    Promise(
        "An event says who published it. Who may publish and who may receive is restricted, and a "
        "receiver can choose by sender.",
        "SEND and RECEIVE in the channel's policy, `senders` of a subscription, `audience` of an "
        "event.",
        (11, 12, 13, 14, 15, 16, 17, 18, 19),
        ("ais/services: test_d_evt_5_...", "system/examples: test_alarms..."),
    ),
    Promise(
        "A message says who sent it, so that a server can decide by sender, object and operation. "
        "Who may send and who may read is restricted.",
        "SEND and RECEIVE in the queue's policy; `Message.sender`; a reply counts only if it comes "
        "from whoever received the message.",
        (20, 21, 22, 23, 24, 25),
        ("ais/client: test_server_when_it_decides...", "ais/client: test_queue_when_called..."),
    ),
    Promise(
        "Nobody can take locks, timers or the services themselves from others.",
        "Locks belong to their connection, timers to their program. Quotas count by user, and each "
        "has his turn.",
        (26, 27, 28, 29, 43, 44, 45, 50),
    ),
)


def find_tests(reference: int | str) -> list[str]:
    """`folder: name` of the tests. LookupError if there is none."""
    wanted = ATTACKS[reference][1] if isinstance(reference, int) else reference
    folder, name = wanted.split(": ")
    pattern = re.compile(rf"def ({re.escape(name.removesuffix('...'))}\w*)\(")
    found = {
        f"{folder}: {each}"
        for path in sorted((TESTS / folder).glob("test_*.py"))
        for each in pattern.findall(path.read_text())
    }
    if not found:
        raise LookupError(f"there is no test {wanted}")
    return sorted(found)
