"""The version of the standard that each service implements, and version negotiation."""

from collections.abc import Sequence
from typing import Any, Final

VERSION: Final = ("B", 1, 1)
"""A version that every service accepts, except TMR, whose only version is A.1.1."""
LATEST: Final = {
    "Clm": ("B", 1, 1),
    "Ckpt": ("B", 2, 2),
    "Evt": ("B", 3, 1),
    "Msg": ("B", 3, 1),
    "Lck": ("B", 3, 1),
    "Tmr": ("A", 1, 1),
}
"""The latest version of each service, which its `sa...Initialize` function always returns."""


def is_supported(service: str, version: Sequence[Any]) -> bool:
    """Return True if the release code and major version are supported. The minor one is ignored."""
    release, major, _ = LATEST[service]
    return bool(version[0] == release and 1 <= version[1] <= major)
