"""Events that the services pass to the authkey rotation, in delivery order.

The services and the secure transport both import this module, so neither has to import the other.
"""

from unisono._base.event import event
from unisono._base.ids import ClientId, NodeId


@event
class KeyringView:
    """Notification that a regular configuration has been installed."""

    members: tuple[NodeId, ...]


@event
class KeyringDelivered:
    """A key rotation message delivered by the ring. `wire.service.keyring` decodes its `body`."""

    origin: NodeId
    body: bytes


@event
class KeyringRequested:
    """An authorised local client's request to list or change the authkeys.

    The fields mirror the stream protocol's KEYRING frame. The repr omits `argument`, which may be a
    key.
    """

    client: ClientId
    request: int
    verb: int
    is_forced: bool
    timeout_ms: int
    argument: bytes

    def __repr__(self) -> str:
        return f"KeyringRequested({self.client}, {self.verb}, {len(self.argument)} bytes)"
