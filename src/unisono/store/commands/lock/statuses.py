"""The exit statuses that `unisono lock` chooses itself. They follow flock(1) and timeout(1)."""

from typing import Final

CONFLICT: Final = 1
UNAVAILABLE: Final = 69
LOST: Final = 75
SILENT: Final = 124
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
SIGNAL_BASE: Final = 128
