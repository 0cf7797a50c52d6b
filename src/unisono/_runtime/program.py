"""Program: how the process of a daemon loads what it runs.

Invariants:  who wants it to stop is heard also while it loads: Python now and then loses an
             interrupt that comes in the middle of an import, so it waits until all are done.
"""

import gc
import signal
import sys
from importlib import import_module


def run_program(module: str) -> int:
    """Load a module and run its `main`; the exit status."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
    # asyncio does without; it would load an OpenSSL beside the one in `cryptography`: 5 MB.
    sys.modules["ssl"] = None  # type: ignore[assignment]  # documented: its import fails
    gc.disable()  # what is loaded stays: a tenth of the time would go into looking for garbage
    main = import_module(module).main
    gc.freeze()
    gc.enable()
    status: int = main()
    return status
