"""The checker of the upgrade tests accepts a correct history, and finds each kind of fault."""

import pytest

from tests.upgrade import releases
from tests.upgrade.history import Event, Outage, violations


def history(*steps: tuple[str, str, object]) -> list[Event]:
    """Return events that happen one after another, at the times 0, 1, 2 and so on."""
    return [Event(kind, client, t, t, value) for t, (kind, client, value) in enumerate(steps)]


def broken_rules(events: list[Event], *outages: Outage) -> list[str]:
    return [violation.partition(":")[0] for violation in violations(events, outages)]


def test_swapped_and_repeated_messages_are_found() -> None:
    a = [("delivered", "a", "x/1"), ("delivered", "a", "y/1")]
    b = [("delivered", "b", "x/1"), ("delivered", "b", "y/1")]
    assert broken_rules(history(*a, *b)) == []
    assert broken_rules(history(*a, *reversed(b))) == ["total order"]
    assert broken_rules(history(*a, a[0])) == ["duplicate message"]


def test_only_an_interrupted_client_may_skip_a_committed_message() -> None:
    first, third = ("delivered", "a", "x/1"), ("delivered", "a", "x/3")
    commit, gap = ("committed", "x", "x/2"), ("interrupted", "a", "gap")
    assert broken_rules(history(first, third)) == []
    assert broken_rules(history(first, commit, third)) == ["lost message"]
    assert broken_rules(history(first, commit, gap, third), Outage(frozenset("a"), 1, 3)) == []


def test_read_must_include_earlier_writes() -> None:
    write = ("written", "a", 2)
    assert broken_rules(history(("read", "b", {"a": 1}), write, ("read", "b", {"a": 2}))) == []
    assert broken_rules(history(write, ("read", "b", {"a": 1}))) == ["lost write"]
    assert broken_rules(history(write, ("read", "b", {}))) == ["lost write"]


def test_diverged_reads_are_found() -> None:
    reads = history(("read", "a", {"a": 2, "b": 1}), ("read", "b", {"a": 1, "b": 2}))
    assert broken_rules(reads) == ["total order"]


def test_overlapping_holders_and_reused_tokens_are_found() -> None:
    def hold(token: int, until: float) -> tuple[str, str, object]:
        return "locked", "a", {"token": token, "until": until}

    assert broken_rules(history(hold(1, 0.5), hold(2, 1.5))) == []
    assert broken_rules(history(hold(1, 1.2), hold(2, 1.5))) == ["two holders"]
    assert broken_rules(history(hold(1, 0.5), hold(1, 1.5))) == ["fencing token did not increase"]


def test_false_off_is_found() -> None:
    assert broken_rules(history(("on", "a", "web1"), ("off", "a", "web1"))) == ["false off"]


def test_interruption_needs_an_outage_of_that_client_at_that_time() -> None:
    events = history(("interrupted", "a", "no quorum"))
    assert broken_rules(events, Outage(frozenset("a"), 0, 1)) == []
    assert broken_rules(events, Outage(frozenset("b"), 0, 1)) == ["interrupted"]
    assert broken_rules(events, Outage(frozenset("a"), 1, 2)) == ["interrupted"]


@pytest.mark.slow
def test_missing_commit_is_an_error_that_names_the_remedy() -> None:
    with pytest.raises(releases.MissingHistory, match="git fetch --unshallow"):
        releases.from_commit("1" * 40)
