"""The values of `broker_transport_options` that the transport can honour."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Any, Final

from unisono import blocking

_STRATEGIES: Final = "round_robin", "priority", "sorted"


def _are_steps(steps: Any) -> bool:
    is_list = isinstance(steps, list | tuple | range) and {*map(type, steps)} == {int}
    return is_list and [*steps] == sorted(steps) and steps[0] >= 0


RULES: Final[Mapping[str, tuple[Callable[[Any], object], str]]] = {
    "ack_emulation": (bool, "True, since messages are always reserved; consume with no_ack"),
    "body_encoding": (lambda x: str(x).lower() in {"base64", "utf-8", "none"}, "base64 or utf-8"),
    "deadletter_queue": (lambda x: x is None or (isinstance(x, str) and x), "the name of a queue"),
    "fanout_patterns": (bool, "True, since a subscriber gets only what its binding matches"),
    "global_keyprefix": (lambda x: isinstance(x, str | None), "a string"),
    "priority_steps": (_are_steps, "an ascending list of priorities"),
    "queue_order_strategy": (_STRATEGIES.__contains__, f"one of {', '.join(_STRATEGIES)}"),
    "socket_timeout": (
        lambda x: x is None or (isinstance(x, int | float) and 0 < x < inf),
        "a positive number of seconds",
    ),
}
"""The check and the expected value of each option that decides what happens to a message.

kombu's other options tune the keys, sockets and polling of Redis, which have no counterpart here.
They are accepted, so that an application can move without a change to its settings.
"""


def check_options(options: Mapping[str, Any]) -> None:
    """Raise UsageError if an option asks for something that the transport would not do."""
    for name, (is_valid, expected) in RULES.items():
        if name in options and not is_valid(options[name]):
            raise blocking.UsageError(f"invalid {name} {options[name]!r}: expected {expected}")
