"""Resource limits of process supervision."""

from typing import Final

from unisono._base.ids import MS, SECOND
from unisono._base.limits import KIB

SAM_RESTART_DELAY_NS_MIN: Final = 100 * MS
"""Initial restart delay. It doubles after each short-lived run."""
SAM_RESTART_DELAY_NS_MAX: Final = 30 * SECOND
SAM_STABLE_UPTIME_NS: Final = 10 * SECOND
"""Uptime after which the restart delay is reset to its minimum."""
SAM_FIRST_REPORT_SECONDS: Final = 30.0
"""Default time allowed for the first heartbeat."""
SAM_DATA_BYTES_MAX: Final = 64 * KIB
"""Maximum size of the data stored for the next run. It must fit in a single datagram within the
kernel's default socket buffer.
"""
SAM_MESSAGES_PER_READ_MAX: Final = 1_024
"""Maximum number of messages read per wakeup. This exceeds the socket's capacity."""
