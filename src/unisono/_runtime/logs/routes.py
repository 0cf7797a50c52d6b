"""Routes: which targets a subsystem's lines go to, and from which level on.

Corosync:    corosync.conf(5), logging and logger_subsys.
Invariants:  standard error follows logfile_priority, as in Corosync; debug goes before priorities.
"""

from pathlib import Path
from typing import Final

from unisono._base.config.settings import LoggingSettings, LogTargets
from unisono._runtime.logs.log_messages import Level

STANDARD_ERROR: Final = "standard error"
SYSLOG: Final = "syslog"
"""Names of the two targets that are not files; a file's name is its absolute path."""
_DEBUG_LEVELS: Final = {"on": Level.DEBUG, "trace": Level.TRACE}


def routes(settings: LoggingSettings) -> dict[str, dict[str, Level]]:
    """By subsystem the names of its targets, each with its lowest level; "" is all others'."""
    own = {one.subsystem: _route(one) for one in settings.subsystems}
    return {"": _route(settings), **own}


def log_files(settings: LoggingSettings) -> list[str]:
    """The paths of all files that are written to."""
    names = {name: None for route in routes(settings).values() for name in route}
    return [name for name in names if is_file(name)]


def is_file(name: str) -> bool:
    """Whether the target of this name is a file."""
    return name not in (STANDARD_ERROR, SYSLOG)


def _route(settings: LogTargets) -> dict[str, Level]:
    debug = _DEBUG_LEVELS.get(settings.debug)
    file_level = debug or Level[settings.logfile_priority.upper()]
    route = {}
    if settings.to_stderr:
        route[STANDARD_ERROR] = file_level
    if settings.to_logfile and settings.logfile:
        route[str(Path(settings.logfile).absolute())] = file_level
    if settings.to_syslog:
        route[SYSLOG] = debug or Level[settings.syslog_priority.upper()]
    return route
