"""Waiting at start-up until the host can satisfy the configuration.

During boot, addresses and name resolution may become available after the daemon starts. The daemon
then reports once what it is waiting for and retries instead of exiting, much as Corosync with knet
joins once its address appears. Each attempt rereads the file, so edits take effect too.

`report_errors` and `await_configuration` run before the event loop starts.
"""

import sys
import time
from collections.abc import Callable
from typing import Final, TypeVar

from unisono._base.config.grammar import ConfigErrors
from unisono._daemon.readiness import READY_TIMEOUT_SECONDS
from unisono._os.linux.notify import Notifier
from unisono._os.linux.process import ReadyPipe

RETRY_INTERVAL_SECONDS: Final = 1.0
ConfigT = TypeVar("ConfigT")


def report_errors(name: str, error: ConfigErrors, notifier: Notifier) -> str:
    """Report the temporary errors to stderr and the service manager, and return the message."""
    text = f"Waiting until this host is ready: {'; '.join(error.errors)}"
    sys.stderr.write(f"{name}: {text}\n")
    sys.stderr.flush()
    notifier.status(text)
    return text


def await_configuration(
    name: str, read: Callable[[], ConfigT], text: str, ready: ReadyPipe | None
) -> tuple[ConfigT, list[str]]:
    """Retry `read` until it succeeds, and return its result with a warning about the wait.

    Args:
        name: The program name, used in messages.
        read: Loads the configuration.
        text: The message returned by `report_errors`.
        ready: The pipe to the invoking process, which is released after READY_TIMEOUT_SECONDS. None
            in the foreground.

    Raises:
        ConfigErrors: If the configuration has an error that is not temporary.
    """
    start_time = time.monotonic()
    while True:
        time.sleep(RETRY_INTERVAL_SECONDS)
        waited = time.monotonic() - start_time
        try:
            config = read()
        except ConfigErrors as error:
            if not error.is_temporary:
                raise
        else:
            return config, [f"Waited {waited:.0f} s for this host. {text}"]
        if ready is not None and waited >= READY_TIMEOUT_SECONDS:
            ready.report_status(0, f"{name}: running in the background. {text}")
