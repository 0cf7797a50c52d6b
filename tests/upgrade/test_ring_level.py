"""A ring that is large enough for loans uses them only while no member is too old for them."""

from collections.abc import Callable
from typing import Final

import pytest

from tests.interop.engine.rings import assert_same
from tests.rigs.namespaces.ring import BIN, RingLab
from tests.rigs.namespaces.secure import encrypted_corosync
from tests.upgrade import releases
from tests.upgrade.deployment import TOKEN_MS
from tests.upgrade.releases import Release
from unisono.engine.totem.loans import LOAN_MEMBERS_MIN

pytestmark = [pytest.mark.interop, pytest.mark.slow]

LAST: Final = LOAN_MEMBERS_MIN
OTHERS: Final = range(1, LAST)
TURNS: Final = (1_000_000, 200, 50_000)
"""The count, size and interval in microseconds of each client's messages."""


def count_loans(lab: RingLab) -> int:
    dumps = [lab.run(n, str(BIN / "unisono"), "blackbox", "--request") for n in OTHERS]
    assert all(each.returncode == 0 for each in dumps), dumps
    return sum(each.stdout.count("Token lent to node") for each in dumps)


def take_turns(lab: RingLab, label: str) -> int:
    """Check the deliveries of the members that stay, and return how many loans they have made."""
    before = count_loans(lab)
    lab.wait_delivered(200)
    counters = lab.mark(label, OTHERS)
    assert_same(counters)
    assert not any(each["gaps"] for each in counters), counters
    return count_loans(lab) - before


def start_last(lab: RingLab, release: Release) -> None:
    lab.wrapper = (release.command("python"),)
    lab.start(LAST)
    lab.wait_views()


def test_loans_begin_with_the_last_upgrade_and_end_with_a_rollback(
    release: Callable[[str], Release],
) -> None:
    without_loans = releases.from_commit(releases.RELEASE_0_7)
    with encrypted_corosync("u" * LAST, totem={"token": TOKEN_MS}) as lab:
        lab.start(*OTHERS)
        start_last(lab, without_loans)
        lab.mark("formed")
        lab.send(*TURNS[:2], OTHERS, TURNS[2])
        assert take_turns(lab, "mixed") == 0

        lab.stop(LAST)
        start_last(lab, release("head"))
        assert take_turns(lab, "upgraded") > 0

        lab.kill(LAST)
        start_last(lab, without_loans)
        assert take_turns(lab, "rolled back") == 0
