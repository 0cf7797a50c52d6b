"""What programs write instead of the numbers on the wire: text, seconds, and ready attributes."""

from typing import Final, TypeAlias

from unisono._base.ids import SECOND
from unisono._base.limits import KIB, MIB
from unisono._linux.wall_clock import wall_time
from unisono.ais._wire.ckpt import CheckpointAttributes, Update
from unisono.ais._wire.identity import Entry
from unisono.ais._wire.msg import PRIORITIES, QueueAttributes
from unisono.ais._wire.objects import END

Name: TypeAlias = str | bytes
"""Text is UTF-8."""
EVERYBODY: Final = (Entry(0, everybody=True),)
"""As `senders` or `expect`: whoever it is."""
QUEUE: Final = QueueAttributes((256 * KIB,) * PRIORITIES)
"""Space for 256 KiB of messages in each priority; gone when its reader has closed it."""


def table(
    size: int = MIB,
    *,
    sections: int = 1_024,
    section_bytes: int = 64 * KIB,
    key_bytes: int = 64,
    keep: float | None = None,
) -> CheckpointAttributes:
    """Attributes of a checkpoint: how large it, its sections and their keys can become.

    `keep`: seconds that it stays when nobody has it open; None: for ever.
    """
    size = min(size, sections * section_bytes)
    retention = nanoseconds(keep)
    return CheckpointAttributes(
        Update.ALL_REPLICAS, size, retention, sections, section_bytes, key_bytes
    )


def encoded(name: Name) -> bytes:
    """A name or key as bytes."""
    return name.encode() if isinstance(name, str) else bytes(name)


def nanoseconds(seconds: float | None) -> int:
    """A duration; None: no end."""
    return END if seconds is None else int(min(END, seconds * SECOND))  # it may be infinite


def time_after(seconds: float | None) -> int:
    """The time of the wall clock after this duration; None: never."""
    return END if seconds is None else min(END, wall_time() + nanoseconds(seconds))
