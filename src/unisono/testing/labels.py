"""Hidden labels that let the checkers tell messages and group members apart.

Between the client library and the services, each message is prefixed with a serial number, so that
identical payloads are distinct. Each connection also gets its own process ID, so that a process
that rejoins counts as a new member. Both are removed before the application sees them.
"""

from collections.abc import Sequence
from itertools import count
from struct import Struct
from typing import Final

from unisono._base.ids import Pid
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch

_NUMBER: Final = Struct("<Q")
CONNECTION_STEP: Final = 100_000
"""The amount added to a process ID for each additional connection of that process."""


class Labels:
    """The source of message serial numbers for one run."""

    __slots__ = ("_numbers",)

    def __init__(self) -> None:
        self._numbers = count(1)

    def add_labels(self, frame: stream_protocol.Send) -> tuple[bytes, list[bytes]]:
        """Label the messages in a SEND frame. Return the new frame and the labelled payloads."""
        payloads = [
            _NUMBER.pack(next(self._numbers)) + payload for payload in decode_batch(frame.batch)
        ]
        return stream_protocol.encode_send(encode_batch(payloads), safe=frame.safe), payloads


def strip_labels(frame: stream_protocol.Batch, payloads: Sequence[memoryview]) -> bytes:
    """Return the BATCH frame with its labels removed."""
    batch = encode_batch([payload[_NUMBER.size :] for payload in payloads])
    return stream_protocol.encode_batch_frame(
        frame.node_id, visible_pid(frame.pid), batch, frame.transitional
    )


def connection_pid(pid: int, ordinal: int) -> Pid:
    """Return the process ID that the engine sees for a process's `ordinal`-th connection."""
    assert pid < CONNECTION_STEP
    return Pid(ordinal * CONNECTION_STEP + pid)


def visible_pid(pid: int) -> Pid:
    """Return the process ID that applications see for a connection's process ID."""
    return Pid(pid % CONNECTION_STEP)


def visible_view(view: stream_protocol.View) -> stream_protocol.View:
    """Return the view with application-visible process IDs, sorted as the engine sorts them."""
    return stream_protocol.View(
        _visible_members(view.members),
        _visible_members(view.joined),
        _visible_members(view.left),
        view.quorate,
    )


def _visible_members(members: Sequence[stream_protocol.Member]) -> list[stream_protocol.Member]:
    return sorted(
        stream_protocol.Member(node, visible_pid(pid), reason) for node, pid, reason in members
    )
