"""Connects the relay of replicas' datagrams to the daemon's stream clients and transport."""

from collections.abc import Callable

from unisono._base.errors import WireError
from unisono._base.ids import ClientId, NodeId
from unisono.engine.driver.builder import NodeComponents
from unisono.engine.ipc.stream import StreamServer
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.engine.services.stream.relay import UNREAD_BYTES_MAX


def start_relay(components: NodeComponents, server: StreamServer, clock: Callable[[], int]) -> None:
    """Relay datagrams for the clients that connect to `server` from now on."""
    driver, clients = components.driver, server.clients

    def transmit(node: NodeId, packet: bytes) -> None:
        driver.transport.send_to(node, DIRECT_PREFIX + packet)

    def deliver(client: ClientId, frame: bytes) -> None:
        connection = clients.connections.get(client)
        if connection is not None and connection.output_bytes < UNREAD_BYTES_MAX:
            connection.reply(frame)

    def on_frame(client: ClientId, frame: memoryview) -> None:
        try:
            relay.on_frame(client, frame)
        except WireError as error:
            clients.disconnect(client, str(error))

    relay = components.services.open_relay(transmit, deliver, clock)
    server.relay, driver.on_direct = on_frame, relay.on_packet
