"""Keyring messages: what an operator asks of the rotation, its answers, and what it wants done."""

from typing import TypeAlias

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono._base.ids import ClientId
from unisono._base.keyring_interface import KeyringAsked, KeyringDelivered, KeyringView
from unisono._base.ring_interface import Log, Multicast
from unisono._engine.net.ust.authkeys import Authkeys
from unisono._engine.net.ust.events import KeyReceived, KeysChanged, SessionEstablished, Tell

# -- requests -----------------------------------------------------------------------------------


@event
class Stored:
    """What became of a StoreKeys: `problem` is empty, or why the files are not written."""

    keys: Authkeys
    problem: str = ""


Request: TypeAlias = KeyringAsked | Stored | SessionEstablished | KeyReceived
Event: TypeAlias = KeyringView | KeyringDelivered

# -- effects ------------------------------------------------------------------------------------


@event
class StoreKeys:
    """Write these to the disk before any later effect is carried out, and answer with `Stored`."""

    keys: Authkeys


@event
class Progress:
    """How far a command has come."""

    client: ClientId
    request: int
    body: dict[str, object]


@event
class Answered:
    """The end of a command; `body["text"]` is for people and says what to do about an error."""

    client: ClientId
    request: int
    error: CsError
    body: dict[str, object]


Effect: TypeAlias = Multicast | StoreKeys | KeysChanged | Tell | Progress | Answered | Log
