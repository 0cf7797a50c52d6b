"""What one remote client, and all of them together, may demand of a member."""

from typing import Final

from unisono._base.limits import KIB, MIB
from unisono.replicated._server.gateway.budget import Share

# -- before authentication -------------------------------------------------------------------------
HANDSHAKES_MAX: Final = 1_024
HANDSHAKE_SECONDS_MAX: Final = 10.0
HANDSHAKE_SHARE: Final = Share(0.25, 0.005)
"""The CPU time for all TLS handshakes, each of which takes about a millisecond."""
REVOCATION_POLL_SECONDS: Final = 1.0

# -- requests --------------------------------------------------------------------------------------
CONNECTIONS_MAX: Final = 4_096
IDENTITY_SUBSCRIPTIONS_MAX: Final = 262_144
"""Maximum number of open objects of all clients with one identity. Each takes up to 1.5 KiB."""
SESSIONS_GUARANTEED: Final = 1_024
"""The sessions that one identity may have on a member once half of the session table is in use."""
SESSION_SECONDS: Final = 0.0005
"""The CPU time that is charged for committing the start and the end of a session."""
IMAGE_SECONDS_PER_BYTE: Final = 4e-8
"""The CPU time that is charged for making the members publish an object's image."""
PROGRAM_BYTES_MAX: Final = 64 * KIB
"""Maximum size of a class fingerprint, which is enough for about a thousand commands."""
REQUESTS_IN_FLIGHT_MAX: Final = 8
REQUEST_BYTES_IN_FLIGHT_MAX: Final = 256 * KIB
"""Size of a client's uncommitted requests above which the member stops reading from it."""
IDENTITY_BYTES_IN_FLIGHT_MAX: Final = 2 * MIB
"""The same for all clients with one identity."""
REQUEST_OVERHEAD_BYTES: Final = 4 * KIB
"""What each request counts for besides its size."""
FRAMES_PER_TURN_MAX: Final = 16
"""Number of a client's messages that are handled before the event loop serves the others."""
CONNECTION_SHARE: Final = Share(0.25, 0.05)
"""The CPU time for reading and executing one client's requests."""
IDENTITY_SHARE: Final = Share(0.5, 0.5)
"""The same for all clients with one identity, which reconnecting does not reset."""
HELLO_SECONDS_MAX: Final = 5.0
SILENCE_SECONDS_MAX: Final = 30.0
"""How long a client may neither send nor read before it is disconnected."""

# -- output ----------------------------------------------------------------------------------------
BACKLOG_BYTES_MAX: Final = 32 * MIB
"""How far a client may fall behind. It is then disconnected, and starts over from snapshots."""
FRAME_OVERHEAD_BYTES: Final = 48
"""The memory that a queued frame takes besides its contents."""
REFERENCE_BYTES: Final = 8
"""The part of that which the clients that share a frame do not share."""
BUFFER_BYTES_MAX: Final = 256 * MIB
"""The memory for all clients that are not reading, or have not finished sending a frame."""
SNAPSHOT_BYTES: Final = 4 * MIB
"""What an unfinished snapshot is assumed to keep in memory."""
LARGE_OBJECT_BYTES: Final = MIB
LARGE_SNAPSHOTS_MAX: Final = 16
"""Maximum number of one identity's unfinished snapshots of large objects. Further ones wait.

Each holds a list of the object's keys, and adds a copy-on-write step to every change.
"""
WRITE_BYTES: Final = 64 * KIB
"""How much is written to one client at a time."""
FAN_OUT_SHARE: Final = Share(0.25, 0.002)
"""The CPU time for sending changes to the clients that are not waiting for a response."""
SNAPSHOT_SHARE: Final = Share(0.25, 0.01)
"""The CPU time for encoding and sending snapshots."""
