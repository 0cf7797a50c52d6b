"""Default attributes, and conversions from Python values to their wire representation."""

from typing import Final, NamedTuple, TypeAlias

from unisono._base.ids import SECOND
from unisono._base.limits import KIB, MIB
from unisono._os.wall_clock import wall_time
from unisono.ais.wire.ckpt import CheckpointAttributes, CreationFlag
from unisono.ais.wire.msg import PRIORITIES
from unisono.ais.wire.objects import END

Name: TypeAlias = str | bytes
"""An object name or key. Strings are encoded as UTF-8."""


# The record in `wire.msg` has other defaults, which decide how a shorter request is executed.
class QueueAttributes(NamedTuple):
    """The creation attributes of a message queue.

    Example:
        >>> attributes = ais.QueueAttributes(sizes=(4096,) * 4)
        >>> sum(attributes.sizes), attributes.is_persistent
        (16384, True)
    """

    sizes: tuple[int, ...]
    """The capacity of each of the four priority areas, in bytes."""
    is_persistent: bool = True
    """Whether the queue exists until it is unlinked. If not, its messages are deleted with it."""
    retention: int = 0
    """How long a non-persistent queue is kept after it is closed, in nanoseconds."""


QUEUE: Final = QueueAttributes((256 * KIB,) * PRIORITIES)
"""The default attributes, for a queue of 256 KiB per priority that exists until it is unlinked."""


def table(
    size: int = MIB,
    *,
    sections: int = 1_024,
    section_bytes: int = 64 * KIB,
    key_bytes: int = 64,
    keep: float | None = None,
) -> CheckpointAttributes:
    """Build the attributes for a new checkpoint.

    Args:
        size: Maximum total size of all sections, in bytes.
        sections: Maximum number of sections.
        section_bytes: Maximum size of one section, in bytes.
        key_bytes: Maximum length of a key, in bytes.
        keep: How long to retain the checkpoint after its last user closes it, in seconds. None
            retains it indefinitely.

    Returns:
        A value for the `create` argument of `Session.checkpoint`.
    """
    size = min(size, sections * section_bytes)
    retention = nanoseconds(keep)
    return CheckpointAttributes(
        CreationFlag.ALL_REPLICAS, size, retention, sections, section_bytes, key_bytes
    )


def encoded(name: Name) -> bytes:
    """Return a name or key as bytes."""
    return name.encode() if isinstance(name, str) else bytes(name)


def nanoseconds(seconds: float | None) -> int:
    """Convert a duration to nanoseconds. None and infinity become END."""
    return END if seconds is None else int(min(END, seconds * SECOND))  # min() handles infinity


def time_after(seconds: float | None) -> int:
    """Return the wall clock time `seconds` from now, in nanoseconds, or END for None."""
    return END if seconds is None else min(END, wall_time() + nanoseconds(seconds))
