"""The differences from Redis that remain. docs/how-to/move-off-redis.md lists them.

Each has a sequence that shows it. Either the generator never makes those calls, or the subject
avoids the difference while its name is `allowed`.
"""

from typing import Final

from tests.contrib.differential.broker import RANKED, Broker
from tests.contrib.differential.cache import Cache, Extensions
from tests.contrib.differential.play import TTL_SECONDS, Call, Subject
from tests.contrib.differential.results import Results

DIFFERENCES: Final[dict[str, tuple[type[Subject], list[Call]]]] = {
    "Priority steps": (Broker, [("publish", RANKED, "late", 2), ("publish", RANKED, "early", 1)]),
    "Priorities of queues": (
        Broker,
        [
            ("consume", 0, RANKED),
            ("consume", 0, "a"),
            ("publish", RANKED, "low", 9),
            ("publish", "a", "high"),
            ("receive", 0, 1, "ack"),
        ],
    ),
    "Turns of queues": (
        Broker,
        [
            ("consume", 0, "a"),
            ("consume", 0, "b"),
            ("publish", "a", 1, None, "", 3),
            ("publish", "b", 2),
            ("receive", 0, 1, "ack"),
            ("consume", 0, "c"),
            ("receive", 0, 1, "ack"),
        ],
    ),
    "Queue length": (Broker, [("publish", RANKED, 1, 5), ("llen", RANKED)]),
    "Order of returned messages": (
        Broker,
        [("publish", "a", 1, None, "", 2), ("get", 0, "a"), ("get", 0, "a"), ("reconnect", 0)],
    ),
    "Delivery tags": (
        Broker,
        [
            ("consume", 0, "a"),
            ("consume", 0, "b"),
            ("bind", "a", "topic", "#"),
            ("bind", "b", "topic", "#"),
            ("route", "topic", "x.y"),
            ("prefetch", 0, 5),
            ("receive", 0, 2, "hold"),
        ],
    ),
    "Routing of returned messages": (
        Broker,
        [
            ("bind", "a", "topic", "#"),
            ("bind", "b", "topic", "#"),
            ("route", "topic", "x.y"),
            ("get", 0, "a"),
            ("requeue", 0, 0),
        ],
    ),
    "Late acknowledgements": (
        Broker,
        [("publish", "a", 1), ("get", 0, "a"), ("ack_after_close", 0)],
    ),
    "Recovery": (Broker, [("recover", 0, False)]),
    "Patterns": (Broker, [("bind", "a", "topic", "x.#"), ("route", "topic", "x")]),
    "Fanout queues": (Broker, [("bind", "a", "control", ""), ("broadcast", "control", "", 1)]),
    "Unbinding": (
        Broker,
        [("bind", "a", "direct", "x"), ("unbind", "a", "direct", "x"), ("route", "direct", "x")],
    ),
    "Unfinished chords": (Results, [("chord", 2, [(0, True), None, None, (1, True)])]),
    "Redis commands": (Results, [("client",)]),
    "Invalid values": (Results, [("set", "k", "text"), ("incr", "k")]),
    "Return values": (Cache, [("set", "a", 1, None), ("touch", "a", None)]),
    "Counters": (Cache, [("set", "a", 1.5), ("incr", "a", 1)]),
    "Timeouts": (Cache, [("set", "a", 1, str(TTL_SECONDS))]),
    "Long keys": (Cache, [("set", "a" * 5000, 1)]),
    "Locks": (Extensions, [("acquire", 0), ("has_key", "job")]),
}
