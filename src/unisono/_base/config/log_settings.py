"""The logging section of corosync.conf(5), and the settings that it results in.

Every daemon configures its log and its blackbox with `LoggingSettings`, including those that do not
read corosync.conf. See also Corosync's exec/logconfig.c.
"""

from dataclasses import dataclass, field
from typing import Any, Final

from unisono._base.config.directive import Status, keyword, number, section, text
from unisono._base.limits import BLACKBOX_BYTES_MAX, BLACKBOX_BYTES_MIN, MIB

_FACILITIES: Final = (
    "auth authpriv cron daemon ftp kern lpr mail news syslog user uucp "
    "local0 local1 local2 local3 local4 local5 local6 local7"
)
_PRIORITIES: Final = "alert crit debug emerg err error info notice warning"

# fmt: off
_LOG_TARGETS: Final = (
    keyword("to_stderr", "yes", "yes no on off", "Log to standard error.", reload=True),
    keyword("to_syslog", "yes", "yes no on off", "Log to syslog.", reload=True),
    keyword("to_logfile", "no", "yes no on off", "Log to the file named by logfile.", reload=True),
    text("logfile", "Path of the log file. It is used only if to_logfile is enabled.", reload=True),
    keyword("debug", "off", "on off trace",
        "Log debug messages. The values on and trace override the minimum levels.", reload=True),
    keyword("syslog_facility", "daemon", _FACILITIES, "Syslog facility, shared by all subsystems.",
        reload=True),
    keyword("syslog_priority", "info", _PRIORITIES, "Minimum level for syslog.", ignore_case=True,
        reload=True),
    keyword("logfile_priority", "info", _PRIORITIES,
        "Minimum level for the log file and standard error.", ignore_case=True, reload=True),
    keyword("to_file", None, "yes no on off", "Corosync 1.x name of to_logfile.", Status.OBSOLETE),
    keyword("syslog_level", None, _PRIORITIES, "Corosync 1.x name of syslog_priority.",
        Status.OBSOLETE, ignore_case=True),
)
"""Directives that are valid both in `logging` and in its subsections, which inherit them."""

LOG_SECTIONS: Final = (
    section(
        "logging", "Logging settings.",
        *_LOG_TARGETS,
        keyword("timestamp", "hires", "off on hires", "Add a timestamp to each line.", reload=True),
        keyword("fileline", "off", "on off",
            "Add the source file and line to each message, or the event number for log events.",
            reload=True),
        keyword("function_name", "off", "on off",
            "Add the function name to each message, or the event name for log events.",
            reload=True),
        keyword("format", "text", "text json",
            "Format of the log file and standard error: text, or one JSON object per line.",
            reload=True),
        keyword("blackbox", "on", "on off", "Record recent events in the blackbox."),
        number("blackbox_bytes", 4 * MIB, "Size of the blackbox buffer.", low=BLACKBOX_BYTES_MIN,
            high=BLACKBOX_BYTES_MAX, unit="bytes"),
    ),
    section(
        "logging.logger_subsys", "Overrides of the logging settings for one subsystem.",
        text("subsys", "Name of the subsystem. Required.", reload=True),
        *_LOG_TARGETS,
        repeated=True,
    ),
    section(
        "logging.logging_daemon",
        "Overrides for one daemon or one of its subsystems. They apply to unisonod if name is "
        "corosync.",
        text("name", "Name of the daemon. Required.", reload=True),
        text("subsys", "Name of the subsystem.", reload=True),
        *_LOG_TARGETS,
        repeated=True,
    ),
)
"""The schema of `logging`, followed by those of its subsections."""
# fmt: on


def _set_by(name: str) -> Any:
    """Declare a field that the directive `logging.NAME` sets, and that has its default."""
    row = LOG_SECTIONS[0].keys[name]
    return field(default=row.to_setting(row.default), metadata={"directive": f"logging.{name}"})


@dataclass(frozen=True, slots=True)
class LogTargets:
    """Log destinations and their minimum levels, named as in the log output."""

    to_stderr: bool = _set_by("to_stderr")
    to_syslog: bool = _set_by("to_syslog")
    to_logfile: bool = _set_by("to_logfile")
    logfile: str = _set_by("logfile")
    logfile_priority: str = _set_by("logfile_priority")
    """The minimum level for the log file and standard error."""
    syslog_priority: str = _set_by("syslog_priority")
    debug: str = _set_by("debug")
    """The debug mode: `off`, `on` or `trace`. Unless it is off, it overrides both priorities."""


@dataclass(frozen=True, slots=True)
class SubsystemLogging(LogTargets):
    """The log targets of one subsystem, with inherited values filled in."""

    subsystem: str = ""


@dataclass(frozen=True, slots=True)
class LoggingSettings(LogTargets):
    """The logging section. Its targets apply to all subsystems that are not in `subsystems`."""

    subsystems: tuple[SubsystemLogging, ...] = field(
        default=(), metadata={"directive": "logging.logger_subsys"}
    )
    syslog_facility: str = _set_by("syslog_facility")
    timestamp: str = _set_by("timestamp")
    """The timestamp style: `off`, `on` or `hires`."""
    fileline: bool = _set_by("fileline")
    function_name: bool = _set_by("function_name")
    format: str = _set_by("format")
    """The format of standard error and log files: `text` or `json`."""
    blackbox: bool = _set_by("blackbox")
    """Whether the blackbox is enabled."""
    blackbox_bytes: int = _set_by("blackbox_bytes")
