"""Operations that a daemon has still to write: each user has a turn in every batch.

Interface:   `OperationQueue`: `add`, `take`; `size` by user; `drop_requests` when there is no
             quorum; `withdraw` when a program has gone.
             `pack` puts operations into messages, `unpack` takes them out.
Invariants:  operations of one user keep their order; who has many delays others by one batch.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Final, TypeAlias

from unisono.ais._limits import AIS_BATCH_BYTES_MAX, AIS_OPERATION_OVERHEAD_BYTES
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.messages import Input, Operation

_LENGTH: Final = Struct("<I")
REQUESTS: Final = (Input.REQUEST, Input.REQUESTS)
"""Operations that a program wants."""
Account: TypeAlias = tuple[int, int, bytes]
"""`Principal.account`."""


class OperationQueue:
    """Of one daemon."""

    def __init__(self) -> None:
        self._waiting: dict[Account, deque[Operation]] = {}
        """By user; who had a turn last stands last."""
        self._sizes: Counter[Account] = Counter()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, account: Account, operation: Operation) -> None:
        """One more; its time is set when it is written."""
        self._waiting.setdefault(account, deque()).append(operation)
        self._sizes[account] += len(operation.body) + AIS_OPERATION_OVERHEAD_BYTES

    def withdraw(self, account: Account, connection: ConnectionId) -> bool:
        """Whether a program that is gone had only come: then nobody is told of it at all."""
        waiting = self._waiting.get(account, deque())
        own = [each for each in waiting if each.connection == connection]
        if [each.input for each in own] != [Input.CONNECT]:
            return False
        waiting.remove(own[0])
        self._sizes[account] -= len(own[0].body) + AIS_OPERATION_OVERHEAD_BYTES
        if not waiting:
            del self._waiting[account], self._sizes[account]
        return True

    def size(self, account: Account) -> int:
        """Bytes of a user that wait."""
        return self._sizes[account]

    def take(
        self, bytes_max: int, weigh: Callable[[Operation], int] = lambda each: len(each.body)
    ) -> Iterator[Operation]:
        """The next ones; at least one if there is any, and then no more than these bytes.

        `weigh`: how many an operation stands for, besides what each takes at least.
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
        """What programs have asked and nobody has been told yet; it is forgotten."""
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
    """Messages of the replica, which cost more than most operations in them."""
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
    """The operations again. What is left of a broken message is one that nobody understands."""
    at = 0
    while at < len(message):
        begin = at + _LENGTH.size
        at = begin + int.from_bytes(message[at:begin], "little")
        yield message[begin:at]
