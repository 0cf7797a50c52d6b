"""The expected-votes file: the most votes that were ever expected, which survive a restart.

Interface:   `ev_tracking` in the state directory, 4 bytes, the host's byte order.
Corosync:    corosync exec/votequorum.c, load_ev_tracking_barrier; votequorum(5),
             expected_votes_tracking.
Invariants:  the file holds the old or the new number at any moment; nobody stops for its sake.
"""

import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.ipc_interface import StoreExpectedVotes
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._linux.atomic_file import write_atomically
from unisono._runtime.errno_hints import errno_hint

NAME: Final = "ev_tracking"
FILE_MODE: Final = 0o600
LAYOUT: Final = struct.Struct("=I")
assert LAYOUT.size == 4


class ExpectedVotesFile:
    """The file of one daemon; it is there once votes were stored."""

    __slots__ = ("_on_log", "path")

    def __init__(self, directory: str, on_log: Callable[[Log], None]) -> None:
        self.path = Path(directory) / NAME
        self._on_log = on_log

    def load(self) -> int:
        """The stored number; 0 when there is none, or it cannot be read, which is logged."""
        try:
            content = self.path.read_bytes()
        except FileNotFoundError:
            return 0
        except OSError as error:
            self._complain("read", errno_hint(error))
            return 0
        if len(content) != LAYOUT.size:
            self._complain("read", f"{len(content)} bytes, 4 expected")
            return 0
        votes: int = LAYOUT.unpack(content)[0]
        return votes

    def store(self, effect: StoreExpectedVotes) -> None:
        """Replace the number, on disk when this returns; a failure is logged."""
        try:
            write_atomically(
                self.path, LAYOUT.pack(effect.votes), mode=FILE_MODE, single_writer=True
            )
        except OSError as error:
            self._complain("store", errno_hint(error))

    def _complain(self, what: str, reason: str) -> None:
        text = f"Cannot {what} the expected votes in {self.path}: {reason}"
        self._on_log(Log(LogEvent.EXPECTED_VOTES_FILE, text=text))
