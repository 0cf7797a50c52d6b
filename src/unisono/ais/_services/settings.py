"""The parsed settings of one AIS daemon."""

from typing import NamedTuple

from unisono._base.config.settings import LoggingSettings
from unisono.ais._wire.identity import Entry, NodeRule
from unisono.ais._wire.objects import Settings


class DaemonSettings(NamedTuple):
    """The contents of unisono-aisd.conf, with defaults applied."""

    common: Settings
    """The settings that must be identical on all nodes."""
    admitted: tuple[Entry, ...]
    key_file: str
    allow_insecure_ring: bool
    instance: str
    """The unisonod instance directory, or empty for the host's default daemon."""
    group: str
    nodes: int
    """The number of nodes that run the daemon, or 0 for all configured nodes."""
    rules: tuple[NodeRule, ...]
    """The `node` sections, sorted by node ID. Daemons with different rules fail to authenticate."""
    logging: LoggingSettings
