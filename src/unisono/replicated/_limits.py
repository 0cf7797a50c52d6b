"""Resource limits of replicated objects."""

from typing import Final

from unisono._base.limits import KIB, MIB

# -- replicated state ------------------------------------------------------------------------------
OPERATIONS_BYTES_MAX: Final = 4 * MIB
"""Maximum total size of one replica's pending operations. Further writers wait."""
READ_ROUNDS_MAX: Final = 1_024
"""Maximum number of one replica's reads that await confirmation. Further ones use the log."""
BARRIERS_REMEMBERED_MAX: Final = 10_000
"""Number of barriers whose generation is remembered. The least recently opened is discarded."""
WRITERS_REMEMBERED_MAX: Final = 1_024
"""Number of clients whose uncollected results an object keeps. The least recent is discarded."""

# -- replicated objects ----------------------------------------------------------------------------
PLAIN_DEPTH_MAX: Final = 32
"""Maximum nesting depth of containers in a value or an object."""
IMAGE_RECORD_BYTES: Final = 256 * KIB
"""Approximate maximum size of the snapshot records into which a dict is split."""
COMMANDS_PER_BATCH_MAX: Final = 512
"""Maximum number of commands in one batch."""
BATCH_BYTES: Final = 64 * KIB
"""Argument size above which a batch accepts no more commands."""
BATCHES_IN_FLIGHT_MAX: Final = 4
"""Maximum number of batches in flight per replica. More would only make each batch smaller."""
COMMANDS_WAITING_MAX: Final = 100_000
"""Maximum number of queued commands per replica. Further commands are rejected."""
HISTORY_BYTES_MIN: Final = 4 * MIB
"""Size that the history of a user-defined object may reach before an image replaces it."""
STEPS_PER_VOTE_MAX: Final = 16_384
"""Maximum number of batches whose effects are compared at a time."""
CHANGES_UNREAD_MAX: Final = 100_000
"""Maximum number of unread changes per `changes()` iterator before it fails."""
SESSIONS_MAX: Final = 1_024
"""Number of clients whose last request is remembered. The longest absent is discarded."""
LOCK_REQUESTS_MAX: Final = 50_000
"""Maximum number of locks that one member holds or awaits. Further requests are rejected."""

# -- remote clients --------------------------------------------------------------------------------
REMOTE_SESSIONS_MAX: Final = 16_384
"""Number of remote clients whose last request is remembered. An absent one makes room for more."""
REMOTE_GRACE_SECONDS: Final = 10.0
"""How long a disconnected client keeps its open objects and reservations."""
