"""Per-connection state of CMAP clients (Corosync: exec/cmap.c).

An iteration returns a snapshot of the map, in ascending key order.
"""

from itertools import count

from unisono._base.config.directive import ValueType
from unisono._base.control import Credentials
from unisono._base.ids import ClientId
from unisono.engine.services.service import Connection, Service
from unisono.engine.wire.ipc.cmap import Map


class CmapClient(Connection):
    """A libcmap connection, with its selected map and open iterations."""

    __slots__ = ("handles", "iterations", "map")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.map = Map.ICMAP
        self.iterations: dict[int, list[tuple[str, ValueType, int]]] = {}
        """The remaining (key, type, length) entries of each iteration, in reverse order."""
        self.handles = count(1)
