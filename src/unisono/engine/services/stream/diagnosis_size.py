"""Truncation of the diagnosis of a large cluster, so that the status fits in one response."""

from json import dumps
from typing import TYPE_CHECKING, Any, Final

from unisono._base.limits import KIB

if TYPE_CHECKING:
    from unisono.engine.status import Diagnosis

DIAGNOSIS_BYTES_MAX: Final = 800 * KIB


def limit_size(diagnosis: "Diagnosis", local_node: int) -> "Diagnosis":
    """Drop the first half of the largest list until `diagnosis` fits, and return it.

    The row of `local_node` is always kept.
    """
    local_rows = [row for row in diagnosis["matrix"] if row["node"] == local_node]
    peer_rows = [row for row in diagnosis["matrix"] if row["node"] != local_node]
    lists: list[list[Any]] = [
        diagnosis["series"]["links"],
        diagnosis["observations"],
        diagnosis["incidents"],
        peer_rows,
    ]
    sizes = [_size(entries) for entries in lists]
    bytes_max = DIAGNOSIS_BYTES_MAX - _size(local_rows)
    while sum(sizes) > bytes_max:
        largest = sizes.index(max(sizes))
        del lists[largest][: (len(lists[largest]) + 1) // 2]
        sizes[largest] = _size(lists[largest])
        diagnosis["is_truncated"] = True
    diagnosis["matrix"] = sorted(local_rows + peer_rows, key=lambda row: row["node"])
    return diagnosis


def _size(entries: list[Any]) -> int:
    return len(dumps(entries, separators=(",", ":")))
