"""The requests and effects of the key rotation state machine."""

from typing import TypeAlias

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono._base.ids import ClientId
from unisono._base.log_events import Log
from unisono.engine.keyring_interface import KeyringDelivered, KeyringRequested, KeyringView
from unisono.engine.net.ust.authkeys import Authkeys
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.ring_interface import Multicast

# -- requests -----------------------------------------------------------------------------------


@event
class Stored:
    """The result of a `StoreKeys`; `problem` is empty on success, or describes the failure."""

    keys: Authkeys
    problem: str = ""


Request: TypeAlias = KeyringRequested | Stored | SessionEstablished | KeyReceived
Event: TypeAlias = KeyringView | KeyringDelivered

# -- effects ------------------------------------------------------------------------------------


@event
class StoreKeys:
    """Request to store the keys in the background, and then to reply with `Stored`."""

    keys: Authkeys


@event
class Progress:
    """A progress report for a keyring command."""

    client: ClientId
    request: int
    body: dict[str, object]


@event
class CommandResult:
    """The final response to a keyring command; on error, `body["text"]` explains the remedy."""

    client: ClientId
    request: int
    error: CsError
    body: dict[str, object]


Effect: TypeAlias = (
    Multicast | StoreKeys | KeysChanged | SendRecord | Progress | CommandResult | Log
)
