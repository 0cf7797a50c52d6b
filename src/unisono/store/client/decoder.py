"""The decoding of what an object stores, with errors that say where to find the culprit."""

from typing import Any

from unisono._base.errors import UsageError
from unisono.store.wire.keys import StoredKey, decode_key_for_display
from unisono.store.wire.values import UNTYPED, Codec


class Decoder:
    """Decodes the keys and values of one object. Both methods raise UsageError."""

    __slots__ = ("_keys", "_kind", "_name", "_values")

    def __init__(
        self, kind: str, name: str, keys: Codec = UNTYPED, values: Codec = UNTYPED
    ) -> None:
        self._kind, self._name, self._keys, self._values = kind, name, keys, values

    def key(self, stored: StoredKey) -> Any:
        """Decode a key, or an element of a `Set`."""
        try:
            return self._keys.decode_key(stored)
        except UsageError as error:
            raise self._locate(stored, f"its type does not fit: {error}") from error.__cause__

    def value(self, stored: StoredKey, data: bytes) -> Any:
        """Decode the value of a key."""
        try:
            return self._values.decode(data)
        except UsageError as error:
            raise self._locate(stored, str(error)) from error.__cause__

    def _locate(self, stored: StoredKey, problem: str) -> UsageError:
        key = decode_key_for_display(stored)
        return UsageError(f"key {key!r:.500} of {self._kind} {self._name!r}: {problem}")
