"""One client of the maps.

Corosync:    corosync exec/cmap.c.
Invariants:  an iteration is a snapshot, ascending by key.
"""

from itertools import count

from unisono._base.ids import ClientId
from unisono._base.ipc_interface import Credentials
from unisono._base.wire.ipc.cmap import Map, ValueType
from unisono._engine.services.service import Connection, Service


class CmapClient(Connection):
    """One connection."""

    __slots__ = ("handles", "iterations", "map")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.map = Map.ICMAP
        self.iterations: dict[int, list[tuple[str, ValueType, int]]] = {}
        """What is still to be told: keys with types and lengths, the next one last."""
        self.handles = count(1)
