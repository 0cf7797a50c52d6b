"""Keeps a lack of local resources from being mistaken for evidence that something is off.

A missing process or a silent address counts towards "off". The same system calls also fail when
this daemon has run out of descriptors or memory, which says nothing about the process or address.
"""

import errno
from contextlib import AbstractContextManager
from typing import Final

_EXHAUSTED: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM))


class suppress_unless_exhausted(AbstractContextManager[None]):  # noqa: N801  named like `suppress`
    """Suppress OSError, unless it reports a lack of descriptors or memory."""

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, OSError) and error.errno not in _EXHAUSTED
