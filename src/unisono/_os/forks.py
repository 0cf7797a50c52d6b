"""Detection of forks, so that a child never uses, renews or closes what its parent holds.

Two processes that share a connection read each other's replies. Python's fork hooks cannot prevent
that, because they do not run when C code calls fork(2), as uWSGI does. There are three rules:

1. Whatever owns a descriptor, a thread, a mutex or a session registers with `watch`.
2. Every way into such an object calls `check` before it reads any state or takes any lock. That
   includes exit handlers, finalizers and the end of a `with` block.
3. The first `check` in a child calls `disown` on all of them, while other threads wait.

The hook only makes the first `check` immediately, so that an idle child keeps no socket open.

On Linux, `check` reads a byte that the kernel clears in every child (MADV_WIPEONFORK). That takes
no system call, and also exposes a descendant that has the same PID, whether by reuse or in another
namespace. Elsewhere, it compares the PID.
"""

import mmap
import os
import sys
from contextlib import ExitStack, suppress
from typing import Any, Final, Protocol
from weakref import WeakSet

from unisono._os import native

_MADV_WIPEONFORK: Final = 18
_MADV_INVALID: Final = -1


class Resource(Protocol):
    """Something that belongs to one process."""

    def disown(self) -> None:
        """Close this process's descriptors without I/O or locking, as locks may be held forever."""


class Process:
    """The identity of a process, which unlike its PID is never that of a descendant."""

    __slots__ = ()

    def is_ancestor(self) -> bool:
        """Return True if the caller is a fork of this process, rather than the process itself."""
        return (_process if IS_CHECKED[0] else current()) is not self


def _map_wiped_byte() -> mmap.mmap | None:
    """Return a byte that is zero in every forked child, if the kernel supports that."""
    if sys.platform != "linux":
        return None
    page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
    with suppress(OSError):
        page.madvise(_MADV_INVALID)
        return None  # an emulator that accepts all advice and follows none
    with suppress(OSError):
        page.madvise(_MADV_WIPEONFORK)
        page[0] = 1
        return page
    return None


_wiped_byte: Final = _map_wiped_byte()
IS_CHECKED: Final = memoryview(b"\0" if _wiped_byte is None else _wiped_byte)
"""While its only byte is set, `check` does nothing. A hot path can test it to save the call."""

_resources: Final[WeakSet[Resource]] = WeakSet()
_lasting: Final[WeakSet[Resource]] = WeakSet()
_mutexes: Final[dict[int, Any]] = {}
"""A mutex for each PID, since the parent's may have been held at the fork."""
_process = Process()
_checked_pid = os.getpid()
_disowning_pid = 0


def watch(resource: Resource, *, is_lasting: bool = False) -> None:
    """Register `resource` to be disowned in any child that is forked later.

    A lasting one starts over in the child, and so is disowned in that process's children too.
    """
    check()  # or else it would pass for one of the parent's
    (_lasting if is_lasting else _resources).add(resource)


def current() -> Process:
    """Return the identity of the calling process, after a `check`."""
    if not IS_CHECKED[0]:
        check()
    return _process


def check() -> None:
    """Disown everything that this process has inherited, unless that has been done."""
    if not IS_CHECKED[0] and not _is_checked():
        with _mutexes.setdefault(os.getpid(), native.new_rlock()):
            if not _is_checked() and _disowning_pid != os.getpid():  # `disown` may call us
                _disown_all()


def _is_checked() -> bool:
    return _checked_pid == os.getpid() if _wiped_byte is None else bool(_wiped_byte[0])


def _disown_all() -> None:
    """Disown every resource, even if some of them raise an exception."""
    global _process, _checked_pid, _disowning_pid
    _process, _disowning_pid = Process(), os.getpid()
    try:
        with ExitStack() as stack:
            for resource in [*_resources, *_lasting]:
                stack.callback(resource.disown)
            _resources.clear()
    finally:
        _checked_pid, _disowning_pid = os.getpid(), 0
        if _wiped_byte is not None:
            _wiped_byte[0] = 1
        _mutexes.clear()


if hasattr(os, "register_at_fork"):  # Windows cannot fork
    os.register_at_fork(after_in_child=check)
