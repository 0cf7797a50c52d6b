"""Watchdog: the resources section to settings.

Corosync:    corosync exec/wd.c, exec/mon.c; man page corosync.conf(5), resources.
"""

from typing import Final

from unisono._base.config.grammar import shown
from unisono._base.config.key_map import Block, KeyMap
from unisono._base.config.settings import WatchdogSettings

_PERCENT_MAX: Final = 100
_LOAD_MAX: Final = 1_000_000


def watchdog_settings(keys: KeyMap) -> WatchdogSettings:
    """Work the sections out; errors and warnings go to the report."""
    resources = keys.section("resources")
    memory = keys.section("resources.system.memory_used")
    load = keys.section("resources.system.load_15min")
    device = resources.text("watchdog_device")
    device = "" if device == "off" else device
    if device and not device.startswith("/"):
        resources.error("watchdog_device", f"found {shown(device)}; allowed: off, or a whole path")
    for limit in (memory, load):
        if not limit.has("max") and limit.has("recovery"):
            limit.warning("recovery", "is without effect, because max is not set")
        elif limit.text("recovery") != "none" and not device:
            limit.warning("recovery", "is without effect, because there is no watchdog_device")
    return keys.settings(
        WatchdogSettings,
        device=device,
        memory_max_percent=_maximum(memory, _PERCENT_MAX),
        load_max=_maximum(load, _LOAD_MAX),
    )


def _maximum(limit: Block, highest: float) -> float:
    """The limit of a resource; 0 when there is none."""
    text = limit.text_given("max")
    if not text:
        return 0.0
    try:
        number = float(text) if text.isascii() and "_" not in text else 0.0
    except ValueError:
        number = 0.0
    if 0 < number <= highest:
        return number
    limit.error("max", f"found {shown(text)}; allowed: a number above 0, up to {highest:g}")
    return 0.0
