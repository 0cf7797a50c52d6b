"""Per-process loopback addresses, so that concurrent test runs do not collide."""

import os

LOOP = f"127.{8 + os.getpid() % 240}"
"""The first two octets of this process's loopback addresses."""
