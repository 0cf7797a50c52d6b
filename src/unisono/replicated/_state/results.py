"""The results of commands, which are part of the replicated state until their caller has them.

A caller that was disconnected while its commands ran therefore gets them with the state transfer.
"""

import builtins
import sys
from collections.abc import Sequence
from typing import Any, Final

from unisono._base import errors
from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono.replicated._limits import (
    COMMANDS_PER_BATCH_MAX,
    RESULT_BYTES_MAX,
    WRITERS_REMEMBERED_MAX,
)
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import pack

_SMALL_TYPES: Final = frozenset({type(None), bool, int, float})
_BATCH_BYTES: Final = 200
_RESULT_BYTES: Final = 32
_FAILURE_BYTES: Final = 512
_BATCHES_PER_CLIENT_MAX: Final = 2 * COMMANDS_PER_BATCH_MAX
"""More than a client has in flight, even if it sends the commands of a batch one by one."""


class Results:
    """The uncollected results of one object, by client and batch number."""

    def __init__(self) -> None:
        self.size = 0
        """The approximate memory that the results occupy."""
        self._by_client: dict[bytes, dict[int, list[Any] | None]] = {}
        self._sizes: dict[tuple[bytes, int], int] = {}

    def add(self, client: bytes, number: int, received: int, results: list[Any]) -> None:
        """Store a batch's results, and discard those of the batches up to `received`."""
        batches = self._by_client[client] = self._by_client.pop(client, {})
        for key in [key for key in batches if key <= received or key == number]:
            self._discard(client, key)
        if len(batches) >= _BATCHES_PER_CLIENT_MAX:
            self._discard(client, next(iter(batches)))
        self._put(client, number, None if results.count(None) == len(results) else results)
        while len(self._by_client) > WRITERS_REMEMBERED_MAX or self.size > RESULT_BYTES_MAX:
            oldest, batches = next(iter(self._by_client.items()))
            if oldest == client and len(batches) == 1:
                break
            self._discard(oldest, next(iter(batches)))
            if not batches:
                del self._by_client[oldest]

    def _put(self, client: bytes, number: int, results: list[Any] | None) -> None:
        size = _BATCH_BYTES + (0 if results is None else _measure(results))
        self.size += size - self._sizes.get((client, number), 0)
        self._sizes[client, number] = size
        self._by_client.setdefault(client, {})[number] = results

    def _discard(self, client: bytes, number: int) -> None:
        del self._by_client[client][number]
        self.size -= self._sizes.pop((client, number))

    def get(self, client: bytes, number: int) -> list[Any] | None:
        """Return a batch's results, or None if all are None. Raises CommitUnknown if expired."""
        try:
            return self._by_client[client][number]
        except KeyError:
            message = "the command was committed, but its result is no longer available"
            raise CommitUnknown(message) from None

    def pack(self) -> list[Any]:
        """Return the contents for `encode`."""
        return [
            [client, [[number, each and [*map(_pack, each)]] for number, each in batches.items()]]
            for client, batches in self._by_client.items()
        ]

    def load(self, packed: list[Any], module: str) -> None:
        """Add what `pack` returned. `module` is searched for the classes of exceptions."""
        for client, batches in packed:
            for number, results in batches:
                unpacked = results and [_unpack(name, value, module) for name, value in results]
                self._put(client, number, unpacked)


def _measure(results: Sequence[Any]) -> int:
    """Estimate the size of a built-in type's results."""
    size = _RESULT_BYTES * len(results)
    if not _SMALL_TYPES.issuperset(map(type, results)):
        for each in results:
            if type(each) is bytes or type(each) is str:
                size += len(each)
            elif type(each) is list or type(each) is tuple:
                size += _measure(each)
            elif type(each) is dict:
                size += _measure([*each, *each.values()])
            elif type(each) is Failure:
                size += _FAILURE_BYTES
    return size


def _pack(result: Any) -> list[Any]:
    if type(result) is not Failure:
        return [None, pack(result)]
    try:
        arguments = pack([*result.error.args])
    except UsageError:
        arguments = []
    return [type(result.error).__name__, arguments]


def _unpack(error_name: str | None, value: Any, module: str) -> Any:
    if error_name is None:
        return value
    for namespace in (sys.modules.get(module), builtins, errors):
        found = getattr(namespace, error_name, None)
        if isinstance(found, type) and issubclass(found, Exception):
            try:
                return Failure(found(*value))
            except Exception:  # noqa: BLE001  # its constructor does not take its `args`
                break
    return Failure(UnisonoError(f"{error_name}: {', '.join(map(str, value))}"))
