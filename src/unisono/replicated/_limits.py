"""Resource limits of replicated objects."""

from typing import Final

from unisono._base.limits import KIB, MIB

# -- replicated state (ours) ---------------------------------------------------------------------
SNAPSHOT_PIECE_BYTES: Final = 256 * KIB
"""Of a snapshot in one message: other messages find their place between two."""
SNAPSHOT_BYTES_MAX: Final = 4 * 1024 * MIB
"""Largest snapshot that a replica receives; with a larger one it gives up, the others go on."""
OPERATIONS_BYTES_MAX: Final = 4 * MIB
"""Operations of one replica that are not certain yet; further ones wait."""
OPERATIONS_UNSTORED_MAX: Final = 4_096
"""Operations that wait to be written to the disk; a replica whose disk is that slow gives up."""
BARRIERS_REMEMBERED_MAX: Final = 10_000
"""Barriers of which the cluster knows how often they have opened; longest ago is forgotten."""
WRITERS_REMEMBERED_MAX: Final = 1_024
"""Replicas whose last operation is remembered, so that none counts twice; the one that has written
nothing for longest is forgotten. A group has at most CPG_MEMBERS_MAX at once."""

# -- replicated objects (ours) -------------------------------------------------------------------
PLAIN_DEPTH_MAX: Final = 32
"""Containers within each other, in a value or in an object."""
COMMANDS_PER_BATCH_MAX: Final = 512
"""Commands that travel together; those that come meanwhile wait for the next batch."""
BATCH_BYTES: Final = 64 * KIB
"""Of arguments, beyond which no further command is added to a batch."""
BATCHES_UNCERTAIN_MAX: Final = 4
"""Batches of one copy on their way at once: more would only be smaller."""
COMMANDS_WAITING_MAX: Final = 100_000
"""Commands of one copy that wait for their batch; further ones are refused."""
HISTORY_BATCHES_MAX: Final = 64
"""Batches whose effect is remembered, to name the command after which copies differ."""
CHANGES_UNREAD_MAX: Final = 100_000
"""Changes that one reader of `changes()` has not taken; beyond it the reader gets an error."""
