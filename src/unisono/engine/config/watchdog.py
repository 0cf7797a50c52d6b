"""Conversion of the resources section to watchdog settings.

See corosync.conf(5), and Corosync's exec/wd.c and exec/mon.c.
"""

from typing import Final

from unisono._base.config.grammar import printable
from unisono.engine.config.key_map import Block, KeyMap
from unisono.engine.config.settings import WatchdogSettings

_PERCENT_MAX: Final = 100
_LOAD_MAX: Final = 1_000_000


def watchdog_settings(keys: KeyMap) -> WatchdogSettings:
    """Return the watchdog settings, reporting any errors and warnings."""
    resources = keys.section("resources")
    memory = keys.section("resources.system.memory_used")
    load = keys.section("resources.system.load_15min")
    device = resources.text("watchdog_device")
    device = "" if device == "off" else device
    if device and not device.startswith("/"):
        resources.error(
            "watchdog_device", f"found {printable(device)}; allowed: off or an absolute path"
        )
    for limit in (memory, load):
        if not limit.has("max") and limit.has("recovery"):
            limit.warning("recovery", "has no effect because max is not set")
        elif limit.text("recovery") != "none" and not device:
            limit.warning("recovery", "has no effect because watchdog_device is not set")
    return keys.settings(
        WatchdogSettings,
        device=device,
        memory_max_percent=_parse_limit(memory, _PERCENT_MAX),
        load_max=_parse_limit(load, _LOAD_MAX),
    )


def _parse_limit(limit: Block, highest: float) -> float:
    """Parse the `max` key of a resource. Return 0 if it is not set or invalid."""
    text = limit.explicit_text("max")
    if not text:
        return 0.0
    try:
        number = float(text) if text.isascii() and "_" not in text else 0.0
    except ValueError:
        number = 0.0
    if 0 < number <= highest:
        return number
    limit.error("max", f"found {printable(text)}; allowed: a number above 0, up to {highest:g}")
    return 0.0
