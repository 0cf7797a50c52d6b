"""Plays generated files and reloads to Corosync and to Unisono, and compares the results."""

import re
import sys
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from tests.interop.conftest import TOOLS
from tests.interop.engine.configurations.histories import (
    DEVICE,
    History,
    Step,
    edited,
    generate,
    plain_file,
)
from tests.interop.engine.configurations.known import KNOWN
from tests.interop.engine.configurations.player import play
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.ring import DAEMONS

MANUAL: Final = Path(__file__).parents[3] / "docs" / "explanation" / "differences.md"
UDPU: Final = edited(plain_file(3), {"totem.transport": "udpu"})
FAULTY_DAEMON: Final = """
import sys
from unisono.engine import quorum
from unisono.engine.config import timers
from unisono.engine.daemon.main import main
{}
sys.exit(main())
"""


@pytest.fixture(autouse=True)
def _tools() -> None:
    skip_without(*TOOLS, "corosync-quorumtool")


def test_manual_gives_a_reason_for_each_known_difference() -> None:
    section = MANUAL.read_text().partition("## Files and reloads")[2].partition("\n## ")[0]
    cases = re.findall(r"(?m)^\| (?!Case )(.+?) \| .+ \| .+ \| .+\. ?\** \|$", section)
    assert sorted(cases) == sorted(KNOWN)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [7, 14])
def test_generated_history_differs_only_as_listed(seed: int) -> None:
    events = play(generate(seed))
    assert events["reload accepted"]
    assert events["reload refused"]


def test_device_with_explicit_votes_is_expected_in_full() -> None:
    step = Step("reload", partial(edited, edit={**DEVICE, "quorum.device.votes": 2}))
    assert play(History(2, UDPU, [Step("start"), step]))["A device with explicit `votes`"]


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("fault", "seed", "name"),
    [
        ("timers._CONSENSUS_FACTOR = 1.25", 11, "totem.consensus"),
        ("timers._check_bounds = lambda *_: None", 160, "accepted"),
        ("quorum.majority = lambda votes: (votes + 1) // 2", 11, "(quorum|Quorate)"),
    ],
)
def test_planted_difference_is_found(fault: str, seed: int, name: str) -> None:
    daemon = sys.executable, "-c", FAULTY_DAEMON.format(fault), *DAEMONS["r"][1:]
    with pytest.raises(AssertionError, match=f"unlisted difference in {name}"):
        play(generate(seed), unisono=daemon)
