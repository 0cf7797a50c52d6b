"""Message window: every message once, whatever the counter does."""

from hypothesis import given
from hypothesis import strategies as st

from unisono._base.ids import MS, SECOND, Nanos
from unisono._engine.net.knet.message_window import (
    AHEAD_MAX,
    PING_DELAY_NS_MAX,
    REORDER_NS,
    RESYNC_NS,
    WINDOW,
    MessageWindow,
)

NOW = Nanos(100 * SECOND)
HOUR_NS = 3_600 * SECOND


def accept(window: MessageWindow, seq: int, now: Nanos = NOW) -> bool:
    """A message comes."""
    return window.accept(seq, now)


def ping(window: MessageWindow, seq: int, now: Nanos = NOW, clock_ns: int | None = None) -> None:
    """A ping comes; the host's own clock is an hour ahead."""
    window.on_ping(seq, now + HOUR_NS if clock_ns is None else clock_ns, now)


def after(*seqs: int) -> MessageWindow:
    """A window that has seen these."""
    window = MessageWindow()
    for seq in seqs:
        assert accept(window, seq)
    return window


def test_window_when_new_then_any_number_is_the_first_and_those_just_before_it_may_follow() -> None:
    for first in (1, 500, 65_535):
        window = after(first)
        assert not accept(window, first) and window.has_seen(first)
        assert accept(window, (first - 2) % 65_536) and not accept(window, (first - 2) % 65_536)


def test_window_when_the_counter_wraps_then_goes_on() -> None:
    window = after(65_534, 65_535, 1, 2)
    assert window.has_seen(65_535) and not accept(window, 1)


def test_window_when_a_message_is_too_old_then_refused() -> None:
    window = after(10_000)
    assert not window.has_seen(10_000 - WINDOW + 1) and window.has_seen(10_000 - WINDOW)


def test_window_when_a_message_is_far_ahead_then_only_after_a_ping_that_says_so() -> None:
    window = after(1)
    ahead = 2 + AHEAD_MAX
    assert window.has_seen(ahead) and not accept(window, ahead) and not accept(window, ahead)
    ping(window, ahead - 10, NOW)
    assert accept(window, ahead) and accept(window, ahead - 10)


def test_window_when_a_ping_has_the_number_0_then_begins_anew() -> None:
    later = Nanos(NOW + REORDER_NS)
    window = after(1, 2, 3)
    ping(window, 0, later)
    assert accept(window, 1) and accept(window, 2) and not accept(window, 2)
    ping(window, 2)
    ping(window, 0, later)
    assert accept(window, 1)
    ping(window, 1)
    ping(window, 0, later, HOUR_NS // 2)  # the whole machine was started anew
    assert accept(window, 1)


def test_window_when_a_ping_with_the_number_0_is_late_then_nothing_happens() -> None:
    window = after(1, 2, 3)
    ping(window, 0)
    assert not accept(window, 1)
    ping(window, 3, Nanos(NOW + SECOND))
    ping(window, 0, Nanos(NOW + PING_DELAY_NS_MAX), NOW + HOUR_NS)
    assert not accept(window, 1)


def test_window_when_a_late_ping_comes_over_a_slow_link_then_nothing_happens() -> None:
    window = after(10_000)
    ping(window, 10_000, NOW)
    ping(window, 1_000, Nanos(NOW + 100 * MS))
    assert not accept(window, 10_000) and not accept(window, 5_000)


def test_window_when_an_old_ping_has_led_it_astray_then_found_again_in_two_seconds() -> None:
    window = after(100)
    ping(window, 30_000, NOW)
    assert not accept(window, 101)
    for step in range(4):
        ping(window, 101, Nanos(NOW + step * RESYNC_NS // 2))
    assert accept(window, 102)


@given(
    st.integers(1, 65_535),
    st.lists(st.tuples(st.integers(0, 3_000), st.integers(0, 2_000), st.booleans()), max_size=60),
)
def test_window_when_numbers_come_late_twice_or_never_then_as_a_set_would_say(
    start: int, steps: list[tuple[int, int, bool]]
) -> None:
    window, seen, top = after(start), {start}, start
    for ahead, behind, pings in steps:
        top += ahead
        number = top - behind
        if pings:
            ping(window, top % 65_536 or 1, NOW)
        if number > max(seen) - WINDOW and number % 65_536:
            assert window.has_seen(number % 65_536) == (number in seen)
            assert accept(window, number % 65_536) == (number not in seen)
            seen.add(number)
