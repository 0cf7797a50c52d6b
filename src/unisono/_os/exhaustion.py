"""Keeps a lack of local resources from being mistaken for evidence that something is gone.

An error is often how a caller learns that a process has exited or that an address is silent. The
same system calls also fail when the caller has run out of descriptors or memory, which says nothing
about the process or the address.
"""

import errno
from contextlib import AbstractContextManager
from typing import Final

EXHAUSTED: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM))


class suppress_unless_exhausted(AbstractContextManager[None]):  # noqa: N801  named like `suppress`
    """Suppress OSError, unless it reports a lack of descriptors or memory."""

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, OSError) and error.errno not in EXHAUSTED
