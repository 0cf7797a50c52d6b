"""The entry point that imports and runs a daemon's main module.

Stop signals are blocked during the imports, because Python occasionally loses a KeyboardInterrupt
that is raised in the middle of one. `Daemon.run` unblocks them.
"""

import gc
import signal
import sys
from importlib import import_module


def run_program(module: str) -> int:
    """Import `module`, call its `main` and return the exit status."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
    # Keep asyncio from loading a second OpenSSL (5 MB) besides the one in `cryptography`.
    sys.modules["ssl"] = None  # type: ignore[assignment]  # makes the import fail
    gc.disable()  # imports create little garbage; collecting would add 10% to their time
    main = import_module(module).main
    gc.freeze()
    gc.enable()
    status: int = main()
    return status
