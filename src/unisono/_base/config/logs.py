"""Logs: the logging section and its subsystems to settings.

Corosync:    corosync exec/logconfig.c.
Invariants:  a subsystem has the values of `logging` where its own section is silent; the syslog
             facility is one for all lines, and the last one given wins.
"""

from typing import Any, Final

from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.settings import LoggingSettings, SubsystemLogging
from unisono._base.limits import LOG_SUBSYSTEMS_MAX

_LEVEL_NAMES: Final = {"err": "error"}


def logging_settings(keys: KeyMap) -> LoggingSettings:
    """Settings of the whole section; warns about what cannot have its effect."""
    top = keys.section("logging")
    facility = top.text("syslog_facility")
    shared = _targets(top, top)
    subsystems: list[SubsystemLogging] = []
    for name, block in keys.each("logging.logger_subsys").items():
        if len(subsystems) == LOG_SUBSYSTEMS_MAX:
            reason = f"found one more than {LOG_SUBSYSTEMS_MAX}; allowed: {LOG_SUBSYSTEMS_MAX}"
            keys.report.error(block.place, block.path, reason)
        if block.text_given("syslog_facility") not in {"", facility}:
            facility = block.text("syslog_facility")
            reason = "is the facility of every line: syslog has one for the whole daemon"
            block.warning("syslog_facility", f"{facility} {reason}")
        merged = Block(top.path, keys.report)
        merged.given = top.given | block.given
        targets = _targets(merged, block)
        subsystems.append(keys.settings(SubsystemLogging, merged, subsystem=name, **targets))
    return keys.settings(
        LoggingSettings, subsystems=tuple(subsystems), syslog_facility=facility, **shared
    )


def _targets(block: Block, section: Block) -> dict[str, Any]:
    """What is not as written: levels as they are printed, and no file without a path.

    `block` has the values in force, `section` those that are written in one place.
    """
    to_logfile = block.switch("to_logfile")
    if to_logfile and not block.text("logfile"):
        to_logfile = False
        if "to_logfile" in section.given:  # else the outer section has its warning already
            reason = f"is without effect, because {section.path}.logfile names no file"
            section.warning("to_logfile", reason)
    levels = {name: block.text(name) for name in ("logfile_priority", "syslog_priority")}
    printed = {name: _LEVEL_NAMES.get(word, word) for name, word in levels.items()}
    return {"to_logfile": to_logfile, **printed}
