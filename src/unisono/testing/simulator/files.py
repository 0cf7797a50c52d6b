"""The configuration file of a simulated node.

It answers `ReadConfiguration` with `ConfigurationRead`, like the daemon's configuration reloader. A
change to the file has no effect until the daemon reads it.
"""

from dataclasses import replace
from typing import Final

from unisono._base.ids import MS
from unisono.engine.config.changes import ConfigurationRead, ReadConfiguration, compare
from unisono.engine.config.settings import RingSettings, Settings, TransportSettings

READING_NS: Final = 3 * MS


class ConfigurationFile:
    """One node's configuration file, stored as overrides of the running settings."""

    __slots__ = ("is_broken", "ring", "transport")

    def __init__(self) -> None:
        self.ring: RingSettings | None = None
        """The ring settings in the file, or None if unchanged."""
        self.transport: TransportSettings | None = None
        """The transport settings in the file, or None if unchanged."""
        self.is_broken = False

    def read(self, effect: ReadConfiguration, running: Settings) -> ConfigurationRead:
        """Return the result of reading the file, compared with the `running` settings."""
        if self.is_broken:
            return ConfigurationRead(
                effect.ticket, None, ("invalid configuration file (simulated fault)",)
            )
        read = running if self.ring is None else replace(running, ring=self.ring)
        if self.transport is not None:
            read = replace(read, transport=self.transport)
        return ConfigurationRead(effect.ticket, compare(running, read))
