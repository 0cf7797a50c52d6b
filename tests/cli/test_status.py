"""`unisono status` for people: what the lines say."""

import pytest

from unisono._cli.rates import counters
from unisono._cli.status import describe


def lines(**status: object) -> dict[str, str]:
    found = (line.partition(" ") for line in describe(status))
    return {label: text.strip() for label, _, text in found}


@pytest.mark.parametrize(
    ("members", "text"),
    [((2,), "only node 2"), ((1, 2), "2 nodes: 1 2 (all Unisono)"), ((), "none yet")],
)
def test_members_when_shown_then_a_lone_id_does_not_read_as_a_count(
    members: tuple[int, ...], text: str
) -> None:
    assert lines(members=members, all_unisono=True)["members"] == text


def test_quorum_when_missing_then_the_reason_is_there() -> None:
    assert lines(quorate=False, quorum_shortage="1 of 3 votes present, 2 needed")["quorum"] == (
        "NO: 1 of 3 votes present, 2 needed"
    )
    assert lines(quorate=True, quorum_shortage="")["quorum"] == "yes"


def test_counters_when_named_then_in_the_words_of_the_field() -> None:
    transport = {"port_probes": 3, "dropped": {"no_peer": 4}}
    found = counters({"daemon": {"transport": transport}})
    assert found == {"keepalive probes": 3, "frames dropped: no peer connected": 4}


def test_groups_when_some_are_left_out_then_it_says_so() -> None:
    shown = list(describe({"groups": {"a": []}, "groups_left_out": 9}))
    assert shown[-1] == "  and 9 others: `unisono cpgtool` lists all"


def test_group_when_its_name_has_control_characters_then_they_are_escaped() -> None:
    shown = "\n".join(describe({"groups": {"a\x1b[2J\nb": [{"node": 1, "pid": 2}]}}))
    assert r"  a\x1b[2J\nb " in shown
    assert "\x1b" not in shown
    shown = "\n".join(describe({"groups": {"cib\0": [{"node": 1, "pid": 2}]}}))
    assert r"  cib\x00 " in shown  # Pacemaker's; `cib` is another group
