"""What one remote client, and all of them together, may demand of a member."""

from typing import Final

from unisono._base.limits import KIB, MIB

CONNECTIONS_MAX: Final = 4_096
SUBSCRIPTIONS_MAX: Final = 4_096
"""Maximum number of objects that one client has open."""
REQUESTS_IN_FLIGHT_MAX: Final = 32
REQUEST_BYTES_IN_FLIGHT_MAX: Final = 256 * KIB
"""Size of a client's uncommitted requests above which the member stops reading from it."""
FRAMES_PER_TURN_MAX: Final = 64
"""Number of a client's messages that are handled before the event loop serves the others."""
BACKLOG_BYTES_MAX: Final = 32 * MIB
"""How far a client may fall behind. It is then disconnected, and starts over from snapshots."""
WRITE_BYTES: Final = 256 * KIB
"""How much is written to one client at a time."""
HELLO_SECONDS_MAX: Final = 5.0
SILENCE_SECONDS_MAX: Final = 30.0
"""How long a client may neither send nor read before it is disconnected."""
FAN_OUT_SLICE_SECONDS: Final = 0.001
FAN_OUT_SHARE_MAX: Final = 0.25
"""The share of the event loop's time that goes to clients that are not waiting for a response."""
