"""libvirt's own event loop, in one thread of this process: it notices connections that died.

See also:    libvirt-python, virEventRegisterDefaultImpl, virConnectSetKeepAlive.
Invariants:  registered once, before the first connection; the thread ends with the process.
"""

import threading
from functools import cache
from importlib import import_module
from types import ModuleType

from unisono._base.errors import ConfigError


@cache
def load_libvirt() -> ModuleType:
    """The library, ready for use. ConfigError when it is not installed."""
    try:
        libvirt = import_module("libvirt")  # it has no types
    except ImportError as error:
        raise ConfigError(
            f"libvirt needs one more package ({error}): pip install 'unisono[libvirt]', with "
            "Debian's libvirt-dev, pkg-config and gcc"
        ) from error
    libvirt.registerErrorHandler(lambda _context, _error: None, None)  # it would print them
    libvirt.virEventRegisterDefaultImpl()
    threading.Thread(target=_run, args=(libvirt,), name="libvirt events", daemon=True).start()
    return libvirt


def _run(libvirt: ModuleType) -> None:
    while True:
        libvirt.virEventRunDefaultImpl()
