"""The CMAP keys that clients have set or deleted since the daemon started.

Each user has a quota of keys and bytes. Deleting or replacing a key returns its space to the user
that wrote it. See Corosync's exec/icmap.c.
"""

from collections import Counter

from unisono._base.config.directive import ValueType
from unisono._base.errors import CsError
from unisono._base.limits import CMAP_VALUE_BYTES_MAX
from unisono.engine.limits import CMAP_BYTES_PER_USER_MAX, CMAP_KEYS_PER_USER_MAX
from unisono.engine.wire.ipc.cmap import encode_value

Value = tuple[ValueType, float | str | bytes]


class WrittenKeys:
    """Client-written values, which override the configuration file until it is reloaded."""

    __slots__ = ("_bytes", "_keys", "_owners", "deleted", "values")

    def __init__(self) -> None:
        self.values: dict[str, Value] = {}
        self.deleted: set[str] = set()
        """The keys from the configuration file that clients have deleted."""
        self._owners: dict[str, tuple[int, int]] = {}
        """For each key, the uid that it is charged to and its size in bytes."""
        self._keys: Counter[int] = Counter()
        self._bytes: Counter[int] = Counter()

    def put(self, name: str, value: Value, uid: int) -> CsError:
        """Store a value. Return INVALID_PARAM if it is too large, or NO_SPACE if over quota."""
        size = len(name) + len(encode_value(*value))
        if size - len(name) > CMAP_VALUE_BYTES_MAX:
            return CsError.INVALID_PARAM
        owner, old_size = self._owners.get(name, (uid, 0))
        reclaimed = old_size if owner == uid else 0
        keys = self._keys[uid] + (not reclaimed)
        if (
            keys > CMAP_KEYS_PER_USER_MAX
            or self._bytes[uid] - reclaimed + size > CMAP_BYTES_PER_USER_MAX
        ):
            return CsError.NO_SPACE
        self._free(name)
        self._owners[name] = uid, size
        self._keys[uid] += 1
        self._bytes[uid] += size
        self.values[name] = value
        self.deleted.discard(name)
        return CsError.OK

    def delete(self, name: str, *, in_file: bool) -> None:
        """Delete a value, and hide the configuration file's value until the next reload."""
        self._free(name)
        self.values.pop(name, None)
        if in_file:
            self.deleted.add(name)

    def discard_overrides(self, names: set[str]) -> None:
        """Drop the overrides for `names`, the keys in a reloaded file, and undo all deletions."""
        for name in names & self.values.keys():
            self._free(name)
            del self.values[name]
        self.deleted.clear()

    def _free(self, name: str) -> None:
        uid, size = self._owners.pop(name, (None, 0))
        if uid is not None:
            self._keys[uid] -= 1
            self._bytes[uid] -= size
