"""Tests of the check that explains why a node with a stale nodelist stays outside the ring."""

from tests.engine.services.bus import settings
from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.daemon.nodelist_check import NodelistCheck
from unisono.engine.net.links.events import ControlReceived, SendControl, Topic


def test_both_sides_log_the_missing_node_once() -> None:
    checks: dict[int, NodelistCheck] = {}
    logged: list[tuple[int, LogEvent, int, int]] = []

    def add(me: int, listed: int, *members: int) -> None:
        def send(message: SendControl) -> None:
            checks[message.node].on_control(
                ControlReceived(NodeId(me), message.topic, message.payload)
            )

        def on_log(entry: Log) -> None:
            logged.append((me, entry.event, entry.a, entry.b))

        ring = [NodeId(node) for node in members]
        checks[me] = NodelistCheck(
            lambda: settings(me, listed), lambda: ring, send=send, on_log=on_log
        )

    add(1, 4, 1, 2, 4)
    add(3, 3, 3)
    for _ in range(2):
        checks[1].poll()
    assert logged == [(3, LogEvent.NODELIST_DIFFERS, 4, 1), (1, LogEvent.NODE_MISCONFIGURED, 3, 4)]
    for payload in (b"", b"\x01", b"\x02abc", b"\x09abcd"):
        checks[1].on_control(ControlReceived(NodeId(3), Topic.CONFIGURATION, payload))
    assert (checks[1].malformed, len(logged)) == (4, 2)
