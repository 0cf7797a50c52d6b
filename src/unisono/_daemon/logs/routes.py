"""Mapping from subsystems to log targets and their minimum levels.

This implements the logging and logger_subsys sections of corosync.conf(5). As in Corosync, standard
error follows logfile_priority, and debug overrides both priorities.
"""

from pathlib import Path
from typing import Final

from unisono._base.config.log_settings import LoggingSettings, LogTargets
from unisono._base.log_events import Level

STANDARD_ERROR: Final = "standard error"
SYSLOG: Final = "syslog"
"""Names of the two non-file targets. A file target is named by its absolute path."""
_DEBUG_LEVELS: Final = {"on": Level.DEBUG, "trace": Level.TRACE}


def routes(settings: LoggingSettings) -> dict[str, dict[str, Level]]:
    """Return each subsystem's targets and their minimum levels. The key "" is the default."""
    by_subsystem = {section.subsystem: _route(section) for section in settings.subsystems}
    return {"": _route(settings), **by_subsystem}


def log_files(settings: LoggingSettings) -> list[str]:
    """Return the paths of all configured log files."""
    names = {name: None for route in routes(settings).values() for name in route}
    return [name for name in names if is_file(name)]


def is_file(name: str) -> bool:
    """Return True if the target `name` is a file."""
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
