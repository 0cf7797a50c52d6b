"""The versions of the formats that the AIS daemons exchange and store.

There are three, and tests/ais/wire/golden records what each of them means:

* The *client protocol* is spoken between an application and its local daemon (`stream.VERSION`).
* The *group protocol* covers authentication and replication between daemons. Daemons with different
  versions exclude each other, so it changes only if nothing else will do.
* The *format level* covers operations, their effects and snapshots, both in transit and on disk.
  Each daemon supports a range of levels. The level in use is part of the replicated state, and is
  the highest one that all daemons support. A new operation, field or rule must be enabled only from
  a new level onwards, because stored operations are executed again at start-up.
"""

from typing import Final, NamedTuple

from unisono._base.errors import StorageError

GROUP_PROTOCOL: Final = 2
UNVERSIONED_GROUP_PROTOCOL: Final = 1
"""The number that stands for the builds that announced no version and kept no data on disk."""
FIRST_LEVEL: Final = 1
"""The format level of a new state, until all daemons have announced theirs."""


class Levels(NamedTuple):
    """An inclusive range of format levels."""

    low: int
    high: int

    def __str__(self) -> str:
        return f"{self.low}" if self.low == self.high else f"{self.low} to {self.high}"

    def includes(self, level: int) -> bool:
        """Return True if `level` is in the range."""
        return self.low <= level <= self.high

    def check(self, level: int) -> None:
        """Raise `UnsupportedLevel` unless `level` is in the range."""
        if not self.includes(level):
            raise UnsupportedLevel(level, self)


LEVELS: Final = Levels(FIRST_LEVEL, 1)
"""The format levels that this release supports."""


class UnsupportedLevel(StorageError):
    """The state has a format level that this daemon cannot execute."""

    def __init__(self, level: int, supported: Levels) -> None:
        remedy = "a newer" if level > supported.high else "an older"
        super().__init__(
            f"version mismatch: the state has format level {level}, but this daemon supports "
            f"level {supported}. No data was discarded. Run {remedy} release on this node"
        )
        self.level = level
