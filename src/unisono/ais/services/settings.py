"""The parsed settings of one AIS daemon."""

from typing import NamedTuple

from unisono._base.config.log_settings import LoggingSettings
from unisono.ais.wire.identity import Entry, NodeRule
from unisono.ais.wire.objects import Settings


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
    is_durable: bool = True
    """Whether the state is stored on disk."""
    state_dir: str = ""
    """The directory that holds the state, or empty for the default."""
    max_format_level: int = 0
    """The highest format level to announce, or 0 for the highest that this release supports."""
    state_id: str = ""
    """The ID of the only state that may be served, or empty to serve any."""
    lease_seconds: int = 0
    """The lease of local clients, or 0 to derive it from the ring's timeouts."""
