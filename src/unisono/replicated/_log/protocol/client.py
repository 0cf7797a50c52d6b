"""The client side of the protocol: requests that are resent in each view until they commit."""

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final, TypeAlias

from unisono._base.errors import ClusterError, CommitUnknown, CsError
from unisono._base.limits import CPG_ATOMIC_BYTES_MAX
from unisono.replicated._limits import OPERATIONS_BYTES_MAX
from unisono.replicated._log.protocol.messages import Request
from unisono.replicated._log.protocol.snapshot import Session

REQUEST_OVERHEAD_BYTES: Final = 32
OPERATION_BYTES_MAX: Final = CPG_ATOMIC_BYTES_MAX - REQUEST_OVERHEAD_BYTES

CommitCallback: TypeAlias = Callable[[CommitUnknown | None], object]
"""Called with None when an operation has been executed, or with CommitUnknown."""


class Client:
    """The operations that this replica has submitted and not yet seen executed."""

    def __init__(self, client_id: bytes, operation_bytes_max: int = OPERATION_BYTES_MAX) -> None:
        self.id = client_id
        self._bytes_max = operation_bytes_max
        self.pending: deque[tuple[bytes, CommitCallback | None]] = deque()
        self._pending_bytes = 0
        self._session = Session(0, 0)
        """This client's row in the client table. The first pending operation follows its number."""
        self._sent = 0
        """The number of pending operations that have been sent in the current view."""
        self._ever_sent = 0
        """The number of pending operations that have been sent in any view."""

    @property
    def is_full(self) -> bool:
        """Whether the caller should wait for commits before it submits more."""
        return self._pending_bytes > OPERATIONS_BYTES_MAX

    @property
    def has_unsent(self) -> bool:
        """Whether any operation has not been sent in the current view."""
        return self._sent < len(self.pending)

    def submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        """Queue operations, with a callback for the last one.

        Raises:
            ClusterError: With code TOO_BIG, if any of them is too large. None is queued then.
        """
        largest = max(map(len, operations))
        if largest > self._bytes_max:
            message = f"operation too large: {largest} bytes (maximum {self._bytes_max})"
            raise ClusterError(CsError.TOO_BIG, f"{message}; split it")
        for count, operation in enumerate(operations, 1):
            self.pending.append((operation, callback if count == len(operations) else None))
            self._pending_bytes += len(operation) + REQUEST_OVERHEAD_BYTES

    def take_requests(self, view_id: bytes) -> list[Request]:
        """Return the requests that have not been sent in this view."""
        if self._sent == len(self.pending):
            return []
        unsent = enumerate(islice(self.pending, self._sent, None), self._sent + 1)
        requests = [Request(view_id, self._session.number + n, data) for n, (data, _) in unsent]
        self._sent = self._ever_sent = len(self.pending)
        return requests

    def start_view(self, session: Session) -> None:
        """Prepare to resend whatever earlier views did not commit."""
        if session.registered != self._session.registered:
            # The cluster has forgotten this client, so a retry could take effect twice.
            self._session = session
            reason = "the replica was absent for so long that the cluster forgot its requests"
            self._complete(self._ever_sent, CommitUnknown(reason))
        self.acknowledge(session)
        self._sent = 0

    def acknowledge(self, session: Session) -> None:
        """Complete the operations that the client table shows as executed."""
        count = session.number - self._session.number
        self._session = session
        self._complete(min(count, self._ever_sent), None)

    def abandon(self) -> None:
        """Fail all pending operations."""
        unknown = CommitUnknown("the replica stopped before the operation was committed")
        self._complete(len(self.pending), unknown)

    def _complete(self, count: int, unknown: CommitUnknown | None) -> None:
        for _ in range(count):
            operation, callback = self.pending.popleft()
            self._pending_bytes -= len(operation) + REQUEST_OVERHEAD_BYTES
            self._sent, self._ever_sent = max(self._sent - 1, 0), max(self._ever_sent - 1, 0)
            if callback is not None:
                callback(unknown)
