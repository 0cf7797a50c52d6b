"""Tests for duplicate detection with wrapping 16-bit sequence numbers."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples
from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.net.knet.host import (
    AHEAD_MAX,
    MESSAGE_WINDOW,
    PING_DELAY_NS_MAX,
    REORDER_NS,
    RESYNC_NS,
    MessageWindow,
)

NOW = Nanos(100 * SECOND)
HOUR_NS = 3_600 * SECOND


def accept(window: MessageWindow, seq: int, now: Nanos = NOW) -> bool:
    return window.accept(seq, now)


def ping(window: MessageWindow, seq: int, now: Nanos = NOW, clock_ns: int | None = None) -> None:
    """Deliver a ping from a host whose clock is one hour ahead."""
    window.on_ping(seq, now + HOUR_NS if clock_ns is None else clock_ns, now)


def after(*seqs: int) -> MessageWindow:
    """Return a window that has accepted `seqs`."""
    window = MessageWindow()
    for seq in seqs:
        assert accept(window, seq)
    return window


def test_first_message_positions_window() -> None:
    for first in (1, 500, 65_535):
        window = after(first)
        assert not accept(window, first) and window.has_seen(first)
        assert accept(window, (first - 2) % 65_536) and not accept(window, (first - 2) % 65_536)


def test_first_message_is_remembered_when_its_link_comes_up() -> None:
    window = after(1)
    window.on_reachable(Nanos(NOW + REORDER_NS - 1))
    assert not accept(window, 1)


def test_recent_message_is_remembered_when_a_link_recovers_from_one_way_loss() -> None:
    window, later = after(1), Nanos(NOW + SECOND)
    assert accept(window, 2, later)
    window.on_reachable(later)
    assert not accept(window, 2, later)


def test_window_is_reset_when_a_host_becomes_reachable_again() -> None:
    window = after(1)
    window.on_reachable(Nanos(NOW + REORDER_NS))
    assert accept(window, 1)


def test_window_survives_wraparound() -> None:
    window = after(65_534, 65_535, 1, 2)
    assert window.has_seen(65_535) and not accept(window, 1)


def test_message_behind_window_is_rejected() -> None:
    window = after(10_000)
    assert not window.has_seen(10_000 - MESSAGE_WINDOW + 1) and window.has_seen(
        10_000 - MESSAGE_WINDOW
    )


def test_message_far_ahead_requires_ping() -> None:
    window = after(1)
    ahead = 2 + AHEAD_MAX
    assert window.has_seen(ahead) and not accept(window, ahead) and not accept(window, ahead)
    ping(window, ahead - 10, NOW)
    assert accept(window, ahead) and accept(window, ahead - 10)


def test_ping_with_seq_zero_resets_window() -> None:
    later = Nanos(NOW + REORDER_NS)
    window = after(1, 2, 3)
    ping(window, 0, later)
    assert accept(window, 1) and accept(window, 2) and not accept(window, 2)
    ping(window, 2)
    ping(window, 0, later)
    assert accept(window, 1)
    ping(window, 1)
    ping(window, 0, later, HOUR_NS // 2)  # the host has rebooted
    assert accept(window, 1)


def test_delayed_ping_with_seq_zero_is_ignored() -> None:
    window = after(1, 2, 3)
    ping(window, 0)
    assert not accept(window, 1)
    ping(window, 3, Nanos(NOW + SECOND))
    ping(window, 0, Nanos(NOW + PING_DELAY_NS_MAX), NOW + HOUR_NS)
    assert not accept(window, 1)


def test_delayed_ping_does_not_move_window_back() -> None:
    window = after(10_000)
    ping(window, 10_000, NOW)
    ping(window, 1_000, Nanos(NOW + 100 * MS))
    assert not accept(window, 10_000) and not accept(window, 5_000)


def test_window_recovers_from_replayed_ping() -> None:
    window = after(100)
    ping(window, 30_000, NOW)
    assert not accept(window, 101)
    for step in range(4):
        ping(window, 101, Nanos(NOW + step * RESYNC_NS // 2))
    assert accept(window, 102)


@settings(max_examples=examples(60))
@given(
    st.integers(1, 65_535),
    st.lists(st.tuples(st.integers(0, 3_000), st.integers(0, 2_000), st.booleans()), max_size=60),
)
def test_window_matches_set_model(start: int, steps: list[tuple[int, int, bool]]) -> None:
    window, seen, top = after(start), {start}, start
    for ahead, behind, pings in steps:
        top += ahead
        number = top - behind
        if pings:
            ping(window, top % 65_536 or 1, NOW)
        if number > max(seen) - MESSAGE_WINDOW and number % 65_536:
            assert window.has_seen(number % 65_536) == (number in seen)
            assert accept(window, number % 65_536) == (number not in seen)
            seen.add(number)
