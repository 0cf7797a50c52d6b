"""Entry point of `unisonod` and `python -m unisono._engine.daemon`."""

import sys

from unisono._runtime.program import run_program


def run() -> int:
    """Import and run the daemon, and return its exit status."""
    return run_program("unisono._engine.daemon.main")


if __name__ == "__main__":
    sys.exit(run())
