"""Resource limits of the client library."""

from typing import Final

from unisono._base.limits import MIB

# -- client library (ours) -----------------------------------------------------------------------
CLIENT_INBOX_BYTES_MAX: Final = 4 * MIB
"""Unread events of one group above which the library stops reading its socket."""
CLIENT_INBOX_BYTES_RESUME: Final = CLIENT_INBOX_BYTES_MAX * 15 // 16
"""Below this it reads again: soon, for a daemon takes a program that does not read for asleep."""
CLIENT_UNREAD_SECONDS_MAX: Final = 30
"""How long `send` waits for space while the inbox is full and nobody takes from it."""
CLIENT_ANSWERS_MAX: Final = 1_024
"""Questions to the daemon on one connection that wait for their answers."""
CLIENT_SENDERS_MAX: Final = 4_096
"""Members remembered by one connection; forgotten and met again beyond."""
PARTIAL_MESSAGE_BYTES_MAX: Final = 64 * MIB
"""Largest message put together from partial deliveries: libcpg sends what it is given."""
PARTIAL_SENDERS_MAX: Final = 128
"""Messages put together at once: one per member of a CPG group."""

# -- metrics (ours) ------------------------------------------------------------------------------
METRIC_SAMPLES_MAX: Final = 4_096
"""Samples of one name: eight links to each of 384 nodes, and some; more is refused."""
