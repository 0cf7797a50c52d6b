"""Settings of one AIS daemon: what unisono-aisd.conf says, with defaults applied and text read."""

from typing import NamedTuple

from unisono._base.config.settings import LoggingSettings
from unisono.ais._wire.identity import Entry, NodeRule
from unisono.ais._wire.objects import Settings


class DaemonSettings(NamedTuple):
    """All of the file."""

    common: Settings
    """What all nodes have to decide alike."""
    admitted: tuple[Entry, ...]
    key_file: str
    allow_insecure_ring: bool
    instance: str
    """Empty: the daemon of this machine."""
    group: str
    nodes: int
    """0: all nodes of the cluster's configuration."""
    rules: tuple[NodeRule, ...]
    """Of the sections `node`, in the order of their nodes: daemons with others are strangers."""
    logging: LoggingSettings
