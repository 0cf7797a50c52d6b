"""File reload: a daemon without a ring of its own reads its configuration again.

Invariants:  the new configuration holds as a whole or not at all, and the log says which; the loop
             does not wait for a disk or a name server.
See also:    `config_reloader` for the daemon of the ring, where all nodes have to agree.
"""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.errors import UnisonoError
from unisono._runtime.blocking_calls import BlockingCalls
from unisono._runtime.logs.daemon_log import DaemonLog
from unisono._runtime.logs.log_messages import Level

RELOAD_SECONDS_MAX: Final = 10.0
_Configuration = TypeVar("_Configuration")


async def reload_file(
    log: DaemonLog,
    calls: BlockingCalls,
    read: Callable[[], _Configuration],
    apply: Callable[[_Configuration], None],
) -> None:
    """`read` in a thread, then `apply`; either may refuse with a UnisonoError or an OSError."""
    try:
        async with asyncio.timeout(RELOAD_SECONDS_MAX):
            configuration = await calls.run(read)
        apply(configuration)
    except ConfigErrors as error:
        reasons = error.errors
    except TimeoutError:
        reasons = [f"the configuration could not be read within {RELOAD_SECONDS_MAX:g} s"]
    except (UnisonoError, OSError) as error:
        reasons = [str(error)]
    else:
        log.write(Level.NOTICE, "MAIN", "The configuration was read again and holds now")
        return
    for reason in (*reasons, "The configuration of before stays in force"):
        log.write(Level.ERROR, "MAIN", reason)
