"""Learner: gets the state of the others while they go on.

Interface:   `add_piece` and `add` what comes; `catch_up` in between; `take_over` at the end.
Invariants:  the own state stays as it is until `take_over`, so that a copy that was begun in vain
             has changed nothing. What came meanwhile is applied in small portions: the program that
             gets a large state goes on answering.
"""

from collections import deque
from typing import Final

from unisono._base.errors import UsageError
from unisono.replicated._core.history import History
from unisono.replicated._core.receipts import Operation
from unisono.replicated._core.snapshot import read_records, record_decoder
from unisono.replicated._core.state import StateCopy
from unisono.replicated._limits import SNAPSHOT_BYTES_MAX

CLOSE_OPERATIONS: Final = 16
"""Who lacks no more can come into step: all others wait while it applies them."""


class Learner:
    """Of one round, at a replica that was not in step when it began."""

    def __init__(self, copy: StateCopy, history: History) -> None:
        """`history`: of the state that will come."""
        self.history = history
        self.is_whole = False
        """Whether all of the state is here; then operations are applied to it."""
        self._copy = copy
        self._decoder = record_decoder()
        self._operations: deque[Operation] = deque()
        self._waiting_bytes = 0

    def add_piece(self, piece: bytes, *, is_last: bool) -> None:
        """The next part of the state. WireError."""
        for record in read_records(self._decoder, piece, is_last=is_last):
            self._copy.add(record)
        if is_last:
            self._copy.complete()
            self.is_whole = True

    def add(self, operation: Operation) -> None:
        """What those in step have applied since they have given their state. UsageError."""
        self._operations.append(operation)
        self._waiting_bytes += len(operation[-1])
        if self._waiting_bytes > SNAPSHOT_BYTES_MAX:
            raise UsageError(
                f"state transfer aborted: more than {SNAPSHOT_BYTES_MAX} bytes of operations "
                "arrived during it"
            )

    def catch_up(self, count: int) -> bool:
        """Apply so many operations; whether there are more."""
        operations = self._operations
        while self.is_whole and operations and count:
            count -= 1
            _, writer, number, operation = operations.popleft()
            self._waiting_bytes -= len(operation)
            self.history.add(writer, number)
            if operation:
                self._copy.apply(operation)
        return self.is_whole and bool(operations)

    @property
    def is_close(self) -> bool:
        """Whether this replica has so much that it can come into step."""
        return self.is_whole and len(self._operations) <= CLOSE_OPERATIONS

    def take_over(self) -> None:
        """The state is the copy from here on."""
        self.catch_up(len(self._operations))
        self._copy.take_over()
