"""Run code in a local time zone other than the machine's."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

WEST, EAST = "CST6", "NPT-5:45"
"""In POSIX's notation, which needs no database of zones."""


@contextmanager
def local_zone(name: str) -> Iterator[None]:
    try:
        with patch.dict(os.environ, TZ=name):
            time.tzset()
            yield
    finally:
        time.tzset()
