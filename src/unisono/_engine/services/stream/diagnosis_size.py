"""Truncation of the diagnosis of a large cluster, so that the status fits in one response."""

from json import dumps
from typing import TYPE_CHECKING, Any, Final

from unisono._base.limits import KIB

if TYPE_CHECKING:
    from unisono._base.status import Diagnosis

DIAGNOSIS_BYTES_MAX: Final = 800 * KIB


def limit_size(diagnosis: "Diagnosis") -> "Diagnosis":
    """Drop the first half of the largest list until `diagnosis` fits, and return it."""
    lists: list[list[Any]] = [
        diagnosis["series"]["links"],
        diagnosis["observations"],
        diagnosis["incidents"],
        diagnosis["matrix"],
    ]
    sizes = [_size(entries) for entries in lists]
    while sum(sizes) > DIAGNOSIS_BYTES_MAX:
        largest = sizes.index(max(sizes))
        del lists[largest][: (len(lists[largest]) + 1) // 2]
        sizes[largest] = _size(lists[largest])
        diagnosis["is_truncated"] = True
    return diagnosis


def _size(entries: list[Any]) -> int:
    return len(dumps(entries, separators=(",", ":")))
