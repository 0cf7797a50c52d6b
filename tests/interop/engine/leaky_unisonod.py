"""Runs unisonod and appends every 32-byte secret that it generates to a file.

Usage: leaky_unisonod.py FILE UNISONOD_ARGUMENT...
"""

import os
import sys

FILE = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
REAL_URANDOM = os.urandom


def leaky_urandom(size: int) -> bytes:
    data = REAL_URANDOM(size)
    if size == 32:
        os.write(FILE, data)
    return data


os.urandom = leaky_urandom
sys.argv[1:2] = []

# Import after patching, so that `from os import urandom` gets the wrapper.
from unisono.engine.daemon.main import main  # noqa: E402  after the patch on purpose

sys.exit(main())
