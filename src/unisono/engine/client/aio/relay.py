"""A replica's end of the daemon's relay, which carries datagrams within its process group."""

from unisono.engine.client.aio.stream import DatagramReceiver, StreamConnection


class RelayChannel:
    """A `replication.interfaces.DirectChannel` on a group's current connection."""

    def __init__(self) -> None:
        self._connection: StreamConnection | None = None
        self._receiver: DatagramReceiver | None = None

    def attach(self, connection: object) -> None:
        """Use the group's new connection, or none."""
        self._connection = connection if isinstance(connection, StreamConnection) else None
        if self._connection is not None:
            self._connection.receiver = self._receiver

    def open(self, receiver: DatagramReceiver) -> "RelayChannel | None":
        """Pass datagrams to `receiver` from now on. Return None over libqb, which has none."""
        self._receiver = receiver
        self.attach(self._connection)
        return None if self._connection is None else self

    def send(self, target: tuple[int, int], datagram: bytes) -> None:
        """Send a datagram to a member of the group, or drop it."""
        if self._connection is not None:
            self._connection.send_datagram(target, datagram)

    def close(self) -> None:
        """Stop calling the receiver."""
        self._receiver = None
        self.attach(self._connection)
