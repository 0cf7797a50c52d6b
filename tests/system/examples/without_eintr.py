"""Run `FILE ARGUMENT...` so that SIGINT never interrupts a system call of the main thread.

The main thread is then in the same state as after a signal that arrived just before the call.
"""

import runpy
import signal
import sys
import threading

if __name__ == "__main__":
    threading.Thread(target=threading.Event().wait, daemon=True).start()  # receives the signal
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
