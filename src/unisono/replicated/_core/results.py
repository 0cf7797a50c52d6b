"""The results of commands, which are part of the replicated state until their caller has them.

A caller that was disconnected while its commands ran therefore gets them with the state transfer.
"""

import builtins
import sys
from typing import Any, NamedTuple

from unisono._base import errors
from unisono._base.errors import CommitUnknown, UnisonoError, UsageError
from unisono.replicated._core.plain_values import pack
from unisono.replicated._limits import WRITERS_REMEMBERED_MAX


class Failure(NamedTuple):
    """The result of a command that raised an exception."""

    error: Exception


class Results:
    """The uncollected results of one object, by client and batch number."""

    def __init__(self) -> None:
        self._by_client: dict[bytes, dict[int, list[Any] | None]] = {}

    def add(self, client: bytes, number: int, received: int, results: list[Any]) -> None:
        """Store a batch's results, and discard those of the batches up to `received`."""
        earlier = self._by_client.pop(client, {})
        kept = {key: value for key, value in earlier.items() if key > received}
        kept[number] = None if results.count(None) == len(results) else results
        self._by_client[client] = kept
        while len(self._by_client) > WRITERS_REMEMBERED_MAX:
            del self._by_client[next(iter(self._by_client))]

    def get(self, client: bytes, number: int) -> list[Any] | None:
        """Return a batch's results, or None if all are None. Raises CommitUnknown if expired."""
        try:
            return self._by_client[client][number]
        except KeyError:
            message = "the command was committed, but its result is no longer available"
            raise CommitUnknown(message) from None

    def merge(self, other: "Results") -> None:
        """Add the results that another partition has."""
        for client, batches in other._by_client.items():
            self._by_client.setdefault(client, {}).update(batches)

    def pack(self) -> list[Any]:
        """Return the contents for `encode`."""
        return [
            [client, [[number, each and [*map(_pack, each)]] for number, each in batches.items()]]
            for client, batches in self._by_client.items()
        ]

    def load(self, packed: list[Any], module: str) -> None:
        """Add what `pack` returned. `module` is searched for the classes of exceptions."""
        for client, batches in packed:
            self._by_client[client] = {
                number: results and [_unpack(name, value, module) for name, value in results]
                for number, results in batches
            }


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
