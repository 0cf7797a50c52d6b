"""How a replica divides the room on its volume. Decision 34 derives the proportions."""

from typing import Final, NamedTuple

from unisono.replication.protocol.settings import Tuning

_TRANSACTION_SHARE: Final = 16
_WINDOWS_MIN: Final = 3
"""A transaction must hold several windows of entries, or a healthy disk would seem to lag."""


class Space(NamedTuple):
    """Room on a volume. A transaction takes its size twice: in the WAL, and in its place."""

    data_bytes: int
    """For the snapshot, the log and the next snapshot."""
    transaction_bytes: int
    """For the entries of one transaction."""

    @classmethod
    def within(cls, room_bytes: int, tuning: Tuning) -> "Space":
        """Divide the room that a store has."""
        transaction_bytes = _limit_transaction(room_bytes, tuning)
        return cls(room_bytes - 2 * transaction_bytes, transaction_bytes)

    @classmethod
    def needed_for(cls, state_bytes: int, stored_bytes: int, tuning: Tuning) -> "Space":
        """Return the room in which a state that does not grow can be overwritten forever."""
        log_bytes = state_bytes // 4 + tuning.window_bytes
        data_bytes = max(stored_bytes, state_bytes) + log_bytes + state_bytes
        room_bytes = data_bytes * _TRANSACTION_SHARE // (_TRANSACTION_SHARE - 2)
        return cls(data_bytes, _limit_transaction(room_bytes, tuning))

    def find_log_limit(self, state_bytes: int, snapshot_bytes: int, tuning: Tuning) -> int:
        """Return the size of the log that still leaves room for the next snapshot."""
        spare_bytes = self.data_bytes - snapshot_bytes - state_bytes
        # On a volume that is too small in any case, each write would otherwise take a checkpoint.
        return max(spare_bytes, state_bytes // 8, tuning.window_bytes)


def _limit_transaction(room_bytes: int, tuning: Tuning) -> int:
    share = max(room_bytes // _TRANSACTION_SHARE, _WINDOWS_MIN * tuning.window_bytes)
    return min(share, tuning.backlog_bytes_max)
