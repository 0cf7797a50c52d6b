"""Resource limits of process supervision."""

from typing import Final

from unisono._base.ids import MS, SECOND
from unisono._base.limits import KIB

SAM_PAUSE_NS_MIN: Final = 100 * MS
"""Before a program is started again; doubled after each that lived only shortly."""
SAM_PAUSE_NS_MAX: Final = 30 * SECOND
SAM_CALM_NS: Final = 10 * SECOND
"""A program that lived so long starts again after the shortest pause."""
SAM_DATA_BYTES_MAX: Final = 64 * KIB
"""What a program may store for its next run: one datagram, below the kernel's default buffer."""
SAM_MESSAGES_PER_READ_MAX: Final = 1_024
"""Messages of a program that are read in a row; more than its socket holds."""
