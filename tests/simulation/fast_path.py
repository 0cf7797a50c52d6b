"""Randomised use of the fast paths, and verification that they match the general path.

The choices come from dedicated seeded generators, so they do not disturb any other randomness. Each
comparison runs on two copies of the ring's state machine and leaves the original untouched.
"""

import copyreg
import pickle
from collections import deque
from collections.abc import Callable
from enum import Enum
from functools import cache
from random import Random
from typing import Any, Final

from unisono._base.ids import Buffer, Nanos, NodeId
from unisono._base.log_events import Log
from unisono.engine.core import FastPath
from unisono.engine.ring_interface import Delivered, Guarantee, Multicast
from unisono.engine.totem import Totem
from unisono.engine.totem.wire import MCAST_START, TYPE_OFFSET, TYPE_TOKEN, is_loaded_token
from unisono.testing.simulator.checkers import Violation

COMPARED_SEEDS: Final = 4
"""Only every n-th seed runs comparisons, because copying the state machine is slow."""
COMPARED_CHANCE: Final = 0.3
COMPARED_IDLE_CHANCE: Final = 0.02
COMPARISONS_MAX: Final = 40
CACHES: Final = {"_prefixes"}
"""Attributes that are pure caches, and are excluded from comparisons."""
_ATOMS: Final = (int, type(None), float, str, bytes, Enum)

# Lets pickle handle memoryviews.
copyreg.pickle(memoryview, lambda view: (memoryview, (bytes(view),)))


def choose_transport_fast_path(seed: int) -> Callable[[], bool]:
    """Return a function that randomly decides whether a datagram uses the transport's fast path.

    Both paths consume the same entropy on the node, so the choice does not affect the trace.
    """
    random = Random(f"{seed}/short way of datagrams")
    return lambda: random.random() < 0.5


def choose_core_fast_path(seed: int) -> Callable[[], bool]:
    """Return a function that randomly decides whether a client request uses the fast path.

    Such a request is sent by itself rather than batched with the requests that follow it.
    """
    random = Random(f"{seed}/relays")
    return lambda: random.random() < 0.5


class RandomFastPath(FastPath):
    """A ring fast path that is taken at random and occasionally verified."""

    def __init__(self, seed: int) -> None:
        self._random = Random(f"{seed}/short way")
        self._comparisons_left = 0 if seed % COMPARED_SEEDS else COMPARISONS_MAX
        self._visit_random = Random(f"{seed}/visits")
        self._visit_comparisons_left = self._comparisons_left
        self._drain_random = Random(f"{seed}/drains")
        self._drain_comparisons_left = self._comparisons_left // 4

    def send(self, ring: Any, request: Multicast, now: Nanos) -> list[Any] | None:
        """Send via the fast path if it is chosen and applicable; otherwise return None."""
        if request.guarantee is not Guarantee.AGREED or self._random.random() < 0.5:
            return None
        if self._is_compared():
            compare_sending(ring, request, now)
        return super().send(ring, request, now)

    def receive(
        self, ring: Any, datagram: Buffer, source: NodeId | None, now: Nanos
    ) -> Delivered | None:
        """Receive via the fast path if it is chosen and applicable; otherwise return None."""
        if self._random.random() < 0.5:
            return None
        if datagram[: len(MCAST_START)] == MCAST_START and self._is_compared():
            compare_receiving(ring, datagram, source, now)
        return super().receive(ring, datagram, source, now)

    def visit(self, ring: Any, datagram: Buffer, now: Nanos) -> bool:
        """Visit via the fast path if it is chosen and applicable; otherwise return False."""
        chance = self._visit_random.random()
        if chance >= 0.5:
            return False
        is_token = datagram[TYPE_OFFSET : TYPE_OFFSET + 1] == bytes([TYPE_TOKEN])
        if self._visit_comparisons_left and is_token and ring.all_unisono:
            # Most tokens are idle, and would use up the comparisons before the traffic starts.
            is_busy = ring.queue_level or is_loaded_token(bytes(datagram))
            if chance < (COMPARED_CHANCE if is_busy else COMPARED_IDLE_CHANCE) / 2:
                self._visit_comparisons_left -= 1
                compare_visiting(ring, datagram, now)
        return super().visit(ring, datagram, now)

    def drain(self, ring: Any, now: Nanos) -> list[Any] | None:
        """Drain via the fast path if it is chosen and applicable; otherwise return None."""
        chance = self._drain_random.random()
        if chance >= 0.5:
            return None
        if self._drain_comparisons_left and chance < COMPARED_IDLE_CHANCE / 2:
            self._drain_comparisons_left -= 1
            compare_draining(ring, now)
        return super().drain(ring, now)

    def _is_compared(self) -> bool:
        if not self._comparisons_left or self._random.random() >= COMPARED_CHANCE:
            return False
        self._comparisons_left -= 1
        return True


def compare_sending(totem: Totem, request: Multicast, now: Nanos) -> bool:
    """Return True if the fast path can send the message. Raises Violation if the paths differ."""
    fast, general = _copy_twice(totem)
    effects = fast.try_fast_send(request.group, request.payload, now)
    if effects is not None:
        general.submit(request, now)
    _compare(fast, general, effects, now)
    return effects is not None


def compare_receiving(totem: Totem, datagram: Buffer, source: NodeId | None, now: Nanos) -> bool:
    """Return True if the fast path accepts the datagram. Raises Violation if the paths differ."""
    fast, general = _copy_twice(totem)
    delivered = fast.try_fast_receive(datagram, source, now)
    if delivered is not None:
        general.receive(datagram, source, now)
    _compare(fast, general, None if delivered is None else [delivered], now)
    return delivered is not None


def compare_visiting(totem: Totem, datagram: Buffer, now: Nanos) -> bool:
    """Return True if the fast path accepts the token. Raises Violation if the paths differ.

    The effects are still part of the state here, so their order must be the same too.
    """
    fast, general = _copy_twice(totem)
    if is_taken := fast.try_fast_visit(datagram, now):
        general.receive(datagram, None, now)
    _compare(fast, general, None, now)
    return is_taken


def compare_draining(totem: Totem, now: Nanos) -> bool:
    """Return True if the fast path takes the effects. Raises Violation if the paths differ."""
    fast, general = _copy_twice(totem)
    effects = fast.try_fast_drain(now)
    if effects is not None:
        expected = general.drain(now), general.drain(now), general.has_lease(now, had_lease=True)
        if expected != (effects, [], True):
            raise Violation("fast path", now, f"drained {effects}, expected {expected}")
    _compare(fast, general, None, now)
    return effects is not None


def _copy_twice(totem: Totem) -> tuple[Totem, Totem]:
    """Return two deep copies, in a fraction of the time that `deepcopy` takes."""
    state = pickle.dumps(totem)
    return pickle.loads(state), pickle.loads(state)  # noqa: S301  # pickled on the previous line


def _compare(fast: Totem, general: Totem, effects: list[Any] | None, now: Nanos) -> None:
    """Check that both paths produced the same effects, up to order, and the same state."""
    if effects is not None:
        effects = [*effects, *fast.drain(now)]
        expected = sorted(general.drain(now), key=_effect_order)
        if effects != expected:
            raise Violation("fast path", now, f"produced effects {effects}, expected {expected}")
    found, expected_state = _state_of(fast, {}), _state_of(general, {})
    if found != expected_state:
        raise Violation(
            "fast path",
            now,
            f"state differs from the general path: {_difference(found, expected_state)}",
        )


def _effect_order(effect: object) -> int:
    """Return a sort key for the fast path's effect order: deliveries, sends, then log events."""
    return 0 if isinstance(effect, Delivered) else 1 + isinstance(effect, Log)


def _state_of(value: object, memo: dict[int, object]) -> object:
    """Convert a state machine's state to nested lists and dicts that can be compared."""
    if isinstance(value, _ATOMS):
        return value
    if isinstance(value, memoryview | bytearray):
        return bytes(value)
    if isinstance(value, set | frozenset):
        return sorted(value)
    if isinstance(value, list | tuple | deque):
        return [_state_of(item, memo) for item in value]
    if isinstance(value, dict):
        return {key: _state_of(item, memo) for key, item in value.items()}
    if id(value) in memo:  # the parts of a machine share objects
        return memo[id(value)]
    cls: type = type(value)
    memo[id(value)] = {
        name: _state_of(part, memo)
        for name in _compared_slots(cls)
        if not callable(part := getattr(value, name))
    }
    return memo[id(value)]


@cache
def _compared_slots(cls: type) -> list[str]:
    names = [name for kind in cls.__mro__ for name in getattr(kind, "__slots__", ())]
    assert names, f"cannot compare {cls.__name__}: it has no __slots__"
    return [name for name in names if name not in CACHES]


def _difference(found: object, expected: object, where: str = "totem") -> str:
    """Describe the first difference between two states."""
    if isinstance(found, dict) and isinstance(expected, dict) and found.keys() == expected.keys():
        key = next(key for key in found if found[key] != expected[key])
        return _difference(found[key], expected[key], f"{where}.{key}")
    return f"{where} is {found!r}, expected {expected!r}"
