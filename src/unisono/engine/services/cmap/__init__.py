"""The CMAP service: key-value maps of this node's configuration and statistics.

See cmap_keys(7) and Corosync's exec/cmap.c, exec/icmap.c and exec/stats.c.
"""

from unisono.engine.services.cmap.computed import Keys, Provider
from unisono.engine.services.cmap.service import Cmap
from unisono.engine.services.cmap.statistics import RingStatistics, Statistics

__all__ = ["Cmap", "Keys", "Provider", "RingStatistics", "Statistics"]
