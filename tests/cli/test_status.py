"""Tests for the text output of `unisono status`."""

from tests.support.cases import in_one_test
from unisono._cli.rates import counters
from unisono._cli.status import describe


def lines(**status: object) -> dict[str, str]:
    found = (line.partition(" ") for line in describe(status))
    return {label: text.strip() for label, _, text in found}


@in_one_test(
    ("members", "text"),
    [((2,), "only node 2"), ((1, 2), "2 nodes: 1 2 (all Unisono)"), ((), "none yet")],
)
def test_single_member_is_not_shown_as_a_count(members: tuple[int, ...], text: str) -> None:
    assert lines(members=members, all_unisono=True)["members"] == text


def test_missing_quorum_shows_reason() -> None:
    assert lines(quorate=False, quorum_shortage="1 of 3 votes present, 2 needed")["quorum"] == (
        "NO: 1 of 3 votes present, 2 needed"
    )
    assert lines(quorate=True, quorum_shortage="")["quorum"] == "yes"


def test_counters_have_readable_labels() -> None:
    transport = {"port_probes": 3, "dropped": {"no_peer": 4}}
    found = counters({"daemon": {"transport": transport}})
    assert found == {"keepalive probes": 3, "frames dropped: no peer connected": 4}


def test_omitted_groups_are_counted() -> None:
    shown = list(describe({"groups": {"a": []}, "groups_left_out": 9}))
    assert shown[-1] == "  and 9 more; run `unisono cpgtool` to list all"


def test_control_characters_in_group_names_are_escaped() -> None:
    shown = "\n".join(describe({"groups": {"a\x1b[2J\nb": [{"node": 1, "pid": 2}]}}))
    assert r"  a\x1b[2J\nb " in shown
    assert "\x1b" not in shown
    shown = "\n".join(describe({"groups": {"cib\0": [{"node": 1, "pid": 2}]}}))
    assert r"  cib\x00 " in shown  # Pacemaker's group name ends with NUL
