"""The format levels of replicated objects and locks.

One level covers everything on which members and remote clients must agree: operations, their
effects, the encoding of values, snapshots and the commands of the built-in types. It is part of the
cluster's configuration, so it changes at one point in the log, and only upwards.

A release must send, write and execute exactly what its predecessors did for as long as the cluster
stays at their level. It must also accept operations of the previous level after a change, because
they may be in flight. Logs keep such operations until a snapshot replaces them, and a replica
refuses a log with a level that it lacks, so the lowest readable level should not rise.

Level 2 is an exception, and needs a full stop. This release replays the data of level 1, but takes
part only in views of level 2.

tests/replicated/formats records what each level means.
"""

from typing import Final

from unisono._base.levels import Levels

LEVELS: Final = Levels(2, 2)
"""The format levels that this release can share with members and clients."""
NO_LEVEL: Final = 0
"""The level of a replica that has not joined a cluster yet. Every release supports it."""
FIRST_LEVEL: Final = 1
READABLE_LEVELS: Final = Levels(FIRST_LEVEL, LEVELS.high)
"""The format levels of the data that this release can load."""
