"""The parameters of a replica."""

from dataclasses import dataclass
from typing import Final

from unisono._base.levels import Levels
from unisono._base.limits import KIB, MIB
from unisono._base.version import VERSION
from unisono.replication.levels import DEFAULT_LEVEL

TICK_SECONDS: Final = 0.1
"""The interval between calls to `ReplicaCore.tick`.

Timeouts count ticks rather than read a clock, so a process that was suspended does not blame its
peers for the pause. They affect only liveness.
"""
BATCH_SECONDS: Final = 0.02
"""How long the primary defers messages to idle backups, and so waits for a stalled one."""
_DEFAULT_LEVELS: Final = Levels(DEFAULT_LEVEL, DEFAULT_LEVEL)


@dataclass(frozen=True, slots=True)
class Tuning:
    """Timeouts and thresholds. Simulations shrink the sizes to reach every path quickly."""

    eviction_ticks: int = 10
    """How long a view or a view change waits for a silent replica while the group works."""
    retry_ticks: int = 30
    """How long a stalled step waits before a new view is proposed. It doubles with each attempt."""
    backoff_ticks_max: int = 300
    window_bytes: int = 2 * MIB
    """How far the primary's log may be ahead of a quorum's, and a replica's requests of its log.

    It is well below `retained_bytes`, so that a view change needs no snapshot.
    """
    chunk_bytes: int = 512 * KIB
    transfer_window: int = 2
    """The number of chunks of a state transfer that may be in flight."""
    round_bytes: int = 4 * MIB
    """The size of the entries that a replica fetches per request while it catches up."""
    join_entries_max: int = 64
    """How far a replica may lag and still join a view without catching up first."""
    execute_bytes: int = 128 * KIB
    """The size of the entries that are executed before the event loop gets control again."""
    retained_bytes: int = 4 * MIB
    """The size of the executed entries kept in memory while all replicas are in sync."""
    retained_bytes_max: int = 128 * MIB
    """The size of the executed entries kept in memory for replicas that are absent or lagging."""
    checkpoint_bytes: int = 16 * MIB
    """The minimum size of the stored log before it is replaced by a snapshot."""
    backlog_bytes_max: int = 64 * MIB
    """How far the disk may fall behind before the replica leaves the view to wait for it."""


@dataclass(frozen=True, slots=True)
class ReplicaSettings:
    """The local configuration of a replica."""

    name: str
    """The replica's address or node name. A cluster has at most one voter per name."""
    size: int
    """The number of voters. A new cluster starts once replicas with this many names are present."""
    is_durable: bool = False
    """Whether the replica has a store."""
    is_mergeable: bool = False
    """Whether every partition accepts writes, and their states are merged when they meet."""
    tuning: Tuning = Tuning()  # immutable
    levels: Levels = _DEFAULT_LEVELS
    """The format levels of the state machine. One that has its own versioning keeps the default."""
    release: str = VERSION
