"""Keeps the guide to two hypervisors short, and within what its slow test can follow."""

import inspect
import re

import pytest

from tests.interop.fencing.guide import test_guide
from tests.interop.fencing.guide.page import PAGE, REAL, STAND_INS, TYPED, read_sections
from tests.release.lists import is_listed
from tests.support.cases import in_one_test

STEPS_MAX = 12
"""As many as fence_virtd needs."""


def test_set_up_has_at_most_twelve_steps_with_one_block_each() -> None:
    text = PAGE.read_text()
    numbers = [int(number) for number in re.findall(r"(?m)^ *(\d+)\. ", text)]
    assert numbers == list(range(1, len(read_sections(text)["Set up"]) + 1))
    assert len(numbers) <= STEPS_MAX


def test_slow_test_takes_every_block() -> None:
    sections = read_sections(PAGE.read_text())
    assert list(sections) == list(test_guide.SECTIONS)
    for heading, blocks in sections.items():
        inspect.signature(test_guide.SECTIONS[heading]).bind("site", *blocks)
    assert is_listed(test_guide.__file__)


def test_every_command_is_real_or_has_a_stand_in() -> None:
    sections = read_sections(PAGE.read_text()).values()
    commands = [command for blocks in sections for block in blocks for command in block]
    assert {command.program for command in commands} == {*REAL, *STAND_INS}
    assert all(any(command.line.startswith(start) for command in commands) for start in TYPED)


@in_one_test(
    "line",
    ["[kvm1]# crm status", "[kvm1]# pcs status; crm status", "# pcs status", "pcs status"],
)
def test_unknown_command_is_rejected(line: str) -> None:
    with pytest.raises(ValueError, match=r"(crm|pcs) status"):
        read_sections(f"\n## Task\n```console\n{line}\n```\n")
