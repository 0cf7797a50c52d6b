"""Files: what stands in each simulated node's configuration file, and how long it takes to read.

Interface:   `ReadConfiguration` in, `ConfigurationRead` out, as runtime.config_reloader does.
Invariants:  a file changes nothing until it is read; a daemon that starts reads its file.
"""

from dataclasses import replace
from typing import Final

from unisono._base.config.changes import compare
from unisono._base.config.reload_interface import ConfigurationRead, ReadConfiguration
from unisono._base.config.settings import RingSettings, Settings, TransportSettings
from unisono._base.ids import MS

READING_NS: Final = 3 * MS


class ConfigurationFile:
    """The file of one node; as it was at the start until somebody writes."""

    __slots__ = ("is_broken", "ring", "transport")

    def __init__(self) -> None:
        self.ring: RingSettings | None = None
        """In place of what holds."""
        self.transport: TransportSettings | None = None
        """The same."""
        self.is_broken = False

    def read(self, effect: ReadConfiguration, running: Settings) -> ConfigurationRead:
        """What a daemon that runs with `running` finds."""
        if self.is_broken:
            return ConfigurationRead(effect.ticket, None, ("the file is broken",))
        read = running if self.ring is None else replace(running, ring=self.ring)
        if self.transport is not None:
            read = replace(read, transport=self.transport)
        return ConfigurationRead(effect.ticket, compare(running, read))
