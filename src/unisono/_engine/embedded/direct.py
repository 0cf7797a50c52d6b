"""Datagrams between the replicas of embedded members, which bypass the ring.

They are encrypted and authenticated like the ring's own, but are neither ordered nor retransmitted.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeAlias

from unisono._base.ids import NodeId
from unisono._engine.driver.builder import NodeComponents
from unisono._engine.driver.driver import DIRECT_PREFIX
from unisono._engine.ipc.clients import Clients

Receiver: TypeAlias = Callable[[memoryview, int], object]


class DirectChannel:
    """One member's end of the channel. It implements `replicated._log.interfaces.DirectChannel`."""

    def __init__(self, components: NodeComponents, clients: Clients) -> None:
        self._totem = components.totem
        self._core = components.core
        self._driver = components.driver
        self._connections = clients.connections
        self._receivers: list[Receiver] = []
        self._driver.on_direct = self._on_datagram

    @property
    def is_drained(self) -> bool:
        """Whether the member is on a ring, and its clients have read all that it has received."""
        return (
            self._totem.has_delivered_all
            and self._core.is_idle
            and not any([each.output_bytes for each in self._connections.values()])  # noqa: C419  faster than a generator
        )

    def send(self, node: int, data: bytes) -> None:
        """Send a datagram to the receivers on another member."""
        self._driver.transport.send_to(NodeId(node), DIRECT_PREFIX + data)

    @contextmanager
    def listen(self, receiver: Receiver) -> Iterator[None]:
        """Pass each datagram and the ID of its sender to `receiver` during the block."""
        self._receivers.append(receiver)
        try:
            yield
        finally:
            self._receivers.remove(receiver)

    def _on_datagram(self, data: memoryview, source: NodeId) -> None:
        for receiver in self._receivers:
            receiver(data, source)
