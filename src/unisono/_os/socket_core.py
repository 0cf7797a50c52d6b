"""The interface between a sans-I/O protocol core and the socket drivers.

The stream protocol and the AIS protocol each have a core. `unisono._os.socket_driver` and
`unisono.engine.client.sync.driver` move bytes between either of them and a socket.
"""

from typing import Protocol

from unisono._base.ids import Buffer


class SocketCore(Protocol):
    """The protocol state of one connection over a stream socket."""

    version: int
    """A counter that increases whenever something happens that a caller may be waiting for."""
    sent_counts: list[int]
    """Results of `sendmsg` that `sent` has yet to process.

    The blocking driver makes a system call and records its result in a single C call, so that an
    exception from a signal handler cannot separate the two.
    """
    received_counts: list[int]
    """Results of `recv_into` that `received` has yet to process. See `sent_counts`."""

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that are ready to be sent."""
        ...

    @property
    def has_frames(self) -> bool:
        """Whether an interrupted `received` has to be called again before the next read."""
        ...

    def output(self) -> list[Buffer]:
        """Return the next buffers to send."""
        ...

    def sent(self, count: int = 0) -> None:
        """Discard `count` bytes of output, in addition to those recorded in `sent_counts`."""
        ...

    def space(self) -> memoryview:
        """Return the buffer for the next read."""
        ...

    def received(self, count: int = 0) -> bool:
        """Process the bytes that were read into `space`, and return True if a frame was complete.

        Args:
            count: The number of bytes read, or 0 to take it from `received_counts`.

        Raises:
            WireError: If the daemon has violated the protocol.
        """
        ...

    def disown(self) -> None:
        """Mark the connection as belonging to the parent process. Called after a fork."""
        ...
