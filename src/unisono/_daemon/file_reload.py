"""Configuration reload for daemons that do not run a ring of their own.

A reload is applied completely or not at all, and the outcome is logged. The file is read in a
thread so that the event loop never waits for a disk or a name server. The ring daemon, whose nodes
must agree on a reload, uses `config_reloader` instead.
"""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from unisono._base.config.grammar import ConfigErrors
from unisono._base.errors import UnisonoError
from unisono._base.log_events import Level
from unisono._daemon.logs import DaemonLog
from unisono._os.blocking_calls import BlockingCalls

RELOAD_SECONDS_MAX: Final = 10.0
_Configuration = TypeVar("_Configuration")


async def reload_file(
    log: DaemonLog,
    calls: BlockingCalls,
    read: Callable[[], _Configuration],
    apply: Callable[[_Configuration], None],
) -> None:
    """Call `read` in a thread, pass the result to `apply` and log the outcome.

    Either callback may reject the configuration by raising UnisonoError or OSError.
    """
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
        log.write(Level.NOTICE, "MAIN", "Configuration reloaded")
        return
    for reason in (*reasons, "Reload failed; keeping the previous configuration"):
        log.write(Level.ERROR, "MAIN", reason)
