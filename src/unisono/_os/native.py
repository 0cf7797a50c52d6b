"""Threads and waiting that work whether or not gevent has monkey-patched the standard library.

The background loop always gets a thread of the operating system. In a greenlet it would stop
whenever a request handler computes, and all other greenlets would see a running asyncio loop. Its
callers, on the other hand, wait cooperatively. Patching can happen at any time, so each function
checks for it when it is called.
"""

import _thread
import sys
from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import threading


def original(module: str, name: str) -> Any:
    """Return an attribute of a standard module as it was before any monkey-patching."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module, name)
    return getattr(import_module(module), name)


thread_id: Final[Callable[[], int]] = original("_thread", "get_ident")
new_rlock: "Final[Callable[[], threading.RLock]]" = original("_thread", "RLock")
new_lock: Final[Callable[[], _thread.LockType]] = original("_thread", "allocate_lock")


def _is_patched(module: str) -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def start_thread(target: Callable[[], object], name: str) -> "threading.Thread | None":
    """Run `target` in a daemon thread. Return the thread, unless `threading` has been patched."""
    if _is_patched("threading"):
        original("_thread", "start_new_thread")(target, ())
        return None
    import threading  # the Corosync tools start no thread, and should not pay for the import

    thread = threading.Thread(target=target, name=name, daemon=True)
    thread.start()
    return thread


class Wakeup:
    """A one-shot signal to the thread or greenlet that has created it."""

    __slots__ = ("_event", "_hub_loop", "_lock")

    def __init__(self) -> None:
        self._hub_loop: Any = None
        if _is_patched("socket"):
            self._hub_loop = import_module("gevent").get_hub().loop
            self._event = import_module("gevent.event").Event()
        else:
            self._lock = new_lock()
            self._lock.acquire()

    def send(self) -> None:
        """End the wait. Any thread may call this, but only once."""
        if self._hub_loop is None:
            self._lock.release()
        else:
            self._hub_loop.run_callback_threadsafe(self._event.set)

    def wait(self, seconds: float | None = None) -> None:
        """Block until `send` or the timeout. A signal handler or `gevent.Timeout` may raise."""
        if self._hub_loop is None:
            self._lock.acquire(timeout=-1 if seconds is None else seconds)
            return
        # Without an active watcher, the hub would conclude that nothing can wake this greenlet.
        with self._hub_loop.async_() as watcher:
            watcher.start(self._event.set)
            try:
                self._event.wait(seconds)
            finally:
                watcher.stop()
