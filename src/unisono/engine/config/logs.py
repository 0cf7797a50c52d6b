"""Conversion of the logging section and its subsystems to settings.

Subsystems inherit every key that they do not set from `logging`. The syslog facility is global, and
the last one configured wins. Compare Corosync's exec/logconfig.c.
"""

from typing import Any, Final

from unisono._base.config.log_settings import LoggingSettings, SubsystemLogging
from unisono._base.limits import LOG_SUBSYSTEMS_MAX
from unisono.engine.config.key_map import Block, KeyMap

_LEVEL_NAMES: Final = {"err": "error"}


def logging_settings(keys: KeyMap) -> LoggingSettings:
    """Return the logging settings, and warn about keys that cannot work as written."""
    main_section = keys.section("logging")
    facility = main_section.text("syslog_facility")
    shared = _targets(main_section, main_section)
    subsystems: list[SubsystemLogging] = []
    for name, block in keys.blocks_of("logging.logger_subsys").items():
        if len(subsystems) == LOG_SUBSYSTEMS_MAX:
            reason = f"too many subsystems (maximum {LOG_SUBSYSTEMS_MAX})"
            keys.report.error(block.location, block.path, reason)
        if block.explicit_text("syslog_facility") not in {"", facility}:
            facility = block.text("syslog_facility")
            reason = "applies to all subsystems because the syslog facility is global"
            block.warning("syslog_facility", f"{facility} {reason}")
        merged = Block(main_section.path, keys.report)
        merged.explicit = main_section.explicit | block.explicit
        targets = _targets(merged, block)
        subsystems.append(keys.settings(SubsystemLogging, merged, subsystem=name, **targets))
    return keys.settings(
        LoggingSettings, subsystems=tuple(subsystems), syslog_facility=facility, **shared
    )


def _targets(block: Block, section: Block) -> dict[str, Any]:
    """Return the normalised level names, and disable `to_logfile` if no path is set.

    `block` holds the effective values, and `section` only those set in the section itself.
    """
    to_logfile = block.is_enabled("to_logfile")
    if to_logfile and not block.text("logfile"):
        to_logfile = False
        if "to_logfile" in section.explicit:  # if inherited, the outer section was already reported
            reason = f"has no effect because {section.path}.logfile is not set"
            section.warning("to_logfile", reason)
    levels = {name: block.text(name) for name in ("logfile_priority", "syslog_priority")}
    normalised = {name: _LEVEL_NAMES.get(word, word) for name, word in levels.items()}
    return {"to_logfile": to_logfile, **normalised}
