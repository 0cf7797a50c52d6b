"""Local faults that replicas tell each other outside the log. A healthy replica sends nothing."""

from collections.abc import Callable, Collection
from typing import Final

from unisono.replicated._log.protocol.configuration import ProcessId

NOTICE: Final = b"\xc0notice"
"""The start of a message. The rest replaces the sender's previous notice."""


class Notices:
    """Keeps the latest notice of each replica in the group."""

    def __init__(self, on_output: Callable[[], object]) -> None:
        self.received: dict[ProcessId, bytes] = {}
        self.output: list[bytes] = []
        """The message to multicast, if any."""
        self._on_output = on_output
        self._own = b""

    def post(self, notice: bytes) -> None:
        """Replace this replica's notice."""
        if notice != self._own:
            self._own = notice
            self.repeat()

    def repeat(self) -> None:
        """Send the notice again, for replicas that have joined or may have missed it."""
        if self._own:
            self.output = [NOTICE + self._own]
            self._on_output()

    def on_members(self, members: Collection[ProcessId]) -> None:
        """Forget the replicas that have left, since their successors may have the same IDs."""
        self.received = {each: self.received[each] for each in members if each in self.received}
