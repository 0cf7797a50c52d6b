"""Fair queueing and batching of the operations that a daemon has yet to multicast.

Users are served round robin and each user's operations stay in order, so a user with a large
backlog delays the others by at most one batch.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Final, TypeAlias

from unisono.ais.limits import AIS_BATCH_BYTES_MAX, AIS_OPERATION_OVERHEAD_BYTES
from unisono.ais.wire.identity import ConnectionId
from unisono.ais.wire.messages import Operation, OperationType

_LENGTH: Final = Struct("<I")
REQUESTS: Final = (OperationType.REQUEST, OperationType.REQUESTS)
"""The operation types that carry client requests."""
Account: TypeAlias = tuple[int, int, bytes]
"""The type of `Principal.account`."""


class OperationQueue:
    """A daemon's unsent operations, served round robin by user."""

    def __init__(self) -> None:
        self._waiting: dict[Account, deque[Operation]] = {}
        """The operations of each user. The most recently served user is last."""
        self._sizes: Counter[Account] = Counter()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, account: Account, operation: Operation) -> None:
        """Enqueue an operation. Its time is set later, when it is sent."""
        self._waiting.setdefault(account, deque()).append(operation)
        self._sizes[account] += len(operation.body) + AIS_OPERATION_OVERHEAD_BYTES

    def withdraw(self, account: Account, connection: ConnectionId) -> bool:
        """Remove a disconnected client's CONNECT if that is its only queued operation.

        Return True if it was removed, in which case the cluster never learns of the client.
        """
        waiting = self._waiting.get(account, deque())
        own = [item for item in waiting if item.connection == connection]
        if [operation.input for operation in own] != [OperationType.CONNECT]:
            return False
        waiting.remove(own[0])
        self._sizes[account] -= len(own[0].body) + AIS_OPERATION_OVERHEAD_BYTES
        if not waiting:
            del self._waiting[account], self._sizes[account]
        return True

    def size(self, account: Account) -> int:
        """Return the size of a user's queued operations, in bytes."""
        return self._sizes[account]

    def take(
        self, bytes_max: int, weigh: Callable[[Operation], int] = lambda item: len(item.body)
    ) -> Iterator[Operation]:
        """Dequeue operations until their total weight reaches `bytes_max`.

        `weigh` returns an operation's weight in bytes, excluding the fixed overhead.
        """
        total = 0
        while self._waiting and total < bytes_max:
            account, waiting = next(iter(self._waiting.items()))
            operation = waiting.popleft()
            total += weigh(operation) + AIS_OPERATION_OVERHEAD_BYTES
            self._sizes[account] -= len(operation.body) + AIS_OPERATION_OVERHEAD_BYTES
            del self._waiting[account]
            if waiting:
                self._waiting[account] = waiting
            else:
                del self._sizes[account]
            yield operation

    def drop_requests(self) -> list[Operation]:
        """Remove and return all queued client requests, keeping the other operations."""
        kept = OperationQueue()
        dropped = []
        for account, waiting in self._waiting.items():
            for operation in waiting:
                if operation.input in REQUESTS:
                    dropped.append(operation)
                else:
                    kept.add(account, operation)
        self._waiting, self._sizes = kept._waiting, kept._sizes
        return dropped


def pack(operations: Iterable[bytes]) -> Iterator[bytes]:
    """Pack encoded operations into batches, to amortise the cost of a replica message."""
    message = bytearray()
    for operation in operations:
        if message and len(message) + len(operation) > AIS_BATCH_BYTES_MAX:
            yield bytes(message)
            message.clear()
        message += _LENGTH.pack(len(operation))
        message += operation
    if message:
        yield bytes(message)


def unpack(message: bytes) -> Iterator[bytes]:
    """Yield the operations in a batch. A truncated one is yielded too and fails to decode."""
    offset = 0
    while offset < len(message):
        begin = offset + _LENGTH.size
        offset = begin + int.from_bytes(message[offset:begin], "little")
        yield message[begin:offset]
