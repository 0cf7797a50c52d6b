"""Labels: what the checkers need to tell messages and joins apart, put on and taken off unseen.

Interface:   frames (wire.stream_protocol) between the client library's core and the services.
Invariants:  every message carries a number of its own, so that equal contents are not one message;
             every connection has a process id of its own, so that who joins again is somebody new.
             Programs see neither.
"""

from collections.abc import Sequence
from itertools import count
from struct import Struct
from typing import Final

from unisono._base.ids import Pid
from unisono._base.wire import stream_protocol
from unisono._base.wire.batch import decode_batch, encode_batch

_NUMBER: Final = Struct("<Q")
CONNECTION_STEP: Final = 100_000
"""Added to a process id for each further connection of the process."""


class Labels:
    """The numbers of one run."""

    __slots__ = ("_numbers",)

    def __init__(self) -> None:
        self._numbers = count(1)

    def put(self, frame: stream_protocol.Send) -> tuple[bytes, list[bytes]]:
        """The SEND with numbered messages, and these messages."""
        payloads = [
            _NUMBER.pack(next(self._numbers)) + payload for payload in decode_batch(frame.batch)
        ]
        return stream_protocol.encode_send(encode_batch(payloads), safe=frame.safe), payloads


def take(frame: stream_protocol.Batch, payloads: Sequence[memoryview]) -> bytes:
    """The BATCH with the messages as they were sent."""
    batch = encode_batch([payload[_NUMBER.size :] for payload in payloads])
    return stream_protocol.encode_batch_frame(
        frame.node_id, true_pid(frame.pid), batch, frame.transitional
    )


def connection_pid(pid: int, ordinal: int) -> Pid:
    """The process id under which the engine knows a process's connection number `ordinal`."""
    assert pid < CONNECTION_STEP
    return Pid(ordinal * CONNECTION_STEP + pid)


def true_pid(pid: int) -> Pid:
    """The process id that programs see."""
    return Pid(pid % CONNECTION_STEP)


def true_view(view: stream_protocol.View) -> stream_protocol.View:
    """The view with the process ids that programs see, sorted as the engine sorts."""
    return stream_protocol.View(
        _true(view.members), _true(view.joined), _true(view.left), view.quorate
    )


def _true(members: Sequence[stream_protocol.Member]) -> list[stream_protocol.Member]:
    return sorted(
        stream_protocol.Member(node, true_pid(pid), reason) for node, pid, reason in members
    )
