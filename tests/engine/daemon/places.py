"""Where the daemons of the tests are: every process of a test runner has addresses of its own."""

import os

LOOP = f"127.{8 + os.getpid() % 240}"
"""The first half of loopback addresses that no other process uses, of this test run or another."""
