"""CMAP: the maps of this node, read by local clients: its configuration, and its statistics.

Corosync:    corosync exec/cmap.c, exec/icmap.c, exec/stats.c; man page cmap_keys(7).
"""

from unisono._engine.services.cmap.computed import Keys, Provider
from unisono._engine.services.cmap.service import Cmap
from unisono._engine.services.cmap.statistics import RingStatistics, Statistics

__all__ = ["Cmap", "Keys", "Provider", "RingStatistics", "Statistics"]
