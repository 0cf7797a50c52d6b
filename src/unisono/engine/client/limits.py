"""Resource limits of the client library."""

from typing import Final

from unisono._base.limits import MIB

# -- client library --------------------------------------------------------------------------------
CLIENT_INBOX_BYTES_MAX: Final = 4 * MIB
"""The size of a group's unread events above which the client stops reading its socket."""
CLIENT_INBOX_BYTES_RESUME: Final = CLIENT_INBOX_BYTES_MAX * 15 // 16
"""The size below which reading resumes. It is high so that the daemon does not see a stall."""
CLIENT_UNREAD_SECONDS_MAX: Final = 30
"""How long `send` waits while the inbox is full and the application is not reading it."""
CLIENT_PENDING_QUERIES_MAX: Final = 1_024
"""The maximum number of pending queries per connection."""
CLIENT_SENDERS_MAX: Final = 4_096
"""The maximum number of interned members per connection. The cache is cleared when full."""
PARTIAL_MESSAGE_BYTES_MAX: Final = 64 * MIB
"""The largest message reassembled from fragments. libcpg itself imposes no limit on senders."""
PARTIAL_SENDERS_MAX: Final = 128
"""The maximum number of messages being reassembled at once: one per CPG group member."""
