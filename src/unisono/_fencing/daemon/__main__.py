"""Entry point of `unisono-fenced` and `python -m unisono._fencing.daemon`."""

import sys

from unisono._runtime.program import run_program


def run() -> int:
    """Import and run the daemon, and return its exit status."""
    return run_program("unisono._fencing.daemon.main")


if __name__ == "__main__":
    sys.exit(run())
