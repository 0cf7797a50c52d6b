"""Loads libvirt and runs its event loop in a daemon thread.

The event loop drives keepalives, which detect dead connections. It must be registered once, before
the first connection; see virEventRegisterDefaultImpl and virConnectSetKeepAlive.
"""

import threading
from functools import cache
from importlib import import_module
from types import ModuleType

from unisono._base.errors import ConfigError


@cache
def load_libvirt() -> ModuleType:
    """Import libvirt and start its event loop; raise ConfigError if it is not installed."""
    try:
        libvirt = import_module("libvirt")  # has no type stubs
    except ImportError as error:
        raise ConfigError(
            f"cannot import the libvirt bindings ({error}): run pip install 'unisono[libvirt]' "
            "or, with the Debian package, apt install python3-libvirt"
        ) from error
    libvirt.registerErrorHandler(lambda _context, _error: None, None)  # do not print errors
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=_run, args=(libvirt,), name="libvirt events", daemon=True).start()
    return libvirt


def _run(libvirt: ModuleType) -> None:
    while True:
        libvirt.virEventRunDefaultImpl()
