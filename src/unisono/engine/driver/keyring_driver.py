"""The driver for key rotation: key files, the timer and replies to the operator.

Keys are written in the background, and other nodes are told only once they are on disk. When
several files change, they are written in an order that cannot lock this node out after a crash.
Corosync has no equivalent; it changes the key by reloading all nodes at once (corosync-cfgtool -R).
"""

import asyncio
from collections.abc import Callable, Sequence
from itertools import count
from json import dumps
from pathlib import Path
from typing import Final, Protocol, TypeAlias, assert_never

from unisono._base.errors import ConfigError
from unisono._base.ids import SECOND, Buffer, ClientId, Nanos, NodeId
from unisono._base.log_events import Log
from unisono._daemon.disk_writer import DiskWriter
from unisono._os.linux.key_file import (
    next_path,
    previous_path,
    remove_key_file,
    retired_path,
    write_key_file,
)
from unisono.engine.config.settings import SecureSettings
from unisono.engine.core import run_effects
from unisono.engine.net.ust.authkeys import Authkey, Authkeys
from unisono.engine.net.ust.events import KeyReceived, KeysChanged, SendRecord, SessionEstablished
from unisono.engine.net.ust.member_keys import CommandResult, Effect, Progress, Stored, StoreKeys
from unisono.engine.net.ust.rotation import Rotation
from unisono.engine.ring_interface import KeyringDelivered, KeyringRequested, KeyringView, Multicast
from unisono.engine.wire import stream_protocol

Event: TypeAlias = KeyringView | KeyringDelivered | KeyringRequested
_OWN_PROCESS: Final = ClientId(-1)


class KeyStore(Protocol):
    """The durable copy of a node's keys."""

    path: Path
    keys: Authkeys
    """The keys with which the node starts."""

    def on_change(self, keys: Authkeys) -> None:
        """Note that the node has begun to use `keys`, which `store` receives next."""

    def store(self, keys: Authkeys) -> None:
        """Write the keys, in another thread. Raises ConfigError or OSError."""


class KeyFiles:
    """The files that hold the active, next and previous keys and the retired fingerprints."""

    __slots__ = ("_inline_key_error", "keys", "path")

    def __init__(self, secure: SecureSettings, stored: Authkeys) -> None:
        """Track the files named in `secure`, whose current content is `stored`."""
        self.path = Path(secure.key_file)
        self._inline_key_error = ""
        if secure.key:
            self._inline_key_error = (
                f"the key is set inline (totem.key): write it to {self.path} and remove that line"
            )
        self.keys = stored

    def on_change(self, keys: Authkeys) -> None:
        """Do nothing: the other users of a daemon's keys read its files."""

    def store(self, keys: Authkeys) -> None:
        """Write the keys that have changed. Raises ConfigError or OSError on failure."""
        if self._inline_key_error:
            raise ConfigError(self._inline_key_error)
        write_keys(self.path, keys, self.keys)
        self.keys = keys


def write_keys(path: Path, keys: Authkeys, before: Authkeys | None) -> None:
    """Update the key file `path` and its siblings, which hold `before` if that is known."""
    # Write the retired list first, so that a retired key left on disk by a crash is not accepted.
    # Write the previous key before the active one, so that there is always a key on disk that the
    # peers accept.
    if before is None or keys.retired != before.retired:
        text = "".join(f"{kid.hex()}\n" for kid in keys.retired)
        write_key_file(retired_path(path), text.encode(), replace=True)
    for file, key, old in (
        (previous_path(path), keys.previous, before and before.previous),
        (path, keys.active, before and before.active),
        (next_path(path), keys.next, before and before.next),
    ):
        if key is not None and key != old:
            write_key_file(file, key.raw, replace=True)
    _remove_if_none(keys.next, next_path(path))
    _remove_if_none(keys.previous, previous_path(path))


def _remove_if_none(key: Authkey | None, path: Path) -> None:
    if key is None:
        remove_key_file(path)


class KeyringDriver:
    """The event-loop driver of a node's key rotation state machine."""

    __slots__ = (
        "_calls",
        "_clock",
        "_files",
        "_ids",
        "_loop",
        "_multicast",
        "_on_failure",
        "_on_log",
        "_reply",
        "_rotation",
        "_timer",
        "submit_to_transport",
        "writer",
    )  # fmt: skip

    def __init__(
        self,
        rotation: Rotation,
        files: KeyStore,
        *,
        node_id: NodeId,
        multicast: Callable[[Multicast], None],
        reply: Callable[[ClientId, Buffer], None],
        on_log: Callable[[Log], None],
        on_failure: Callable[[Exception], None],
        clock: Callable[[], int],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Create the driver. The caller sets `submit_to_transport` once the transport is open."""
        self._rotation = rotation
        self._files = files
        self._ids = count()
        self._calls: dict[int, asyncio.Future[dict[str, object]]] = {}
        self.writer = DiskWriter[Authkeys](
            files.path, files.store, self._on_stored, node_id=node_id, on_log=on_log, retries=False
        )
        self._multicast = multicast
        self._reply = reply
        self._on_log = on_log
        self._on_failure = on_failure
        self._clock = clock
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self.submit_to_transport: Callable[[SendRecord | KeysChanged], None] = lambda _request: None

    # -- inputs ------------------------------------------------------------------------------------

    def on_service_event(self, event: Event) -> None:
        """Process a keyring effect from the services, in delivery order."""
        now = Nanos(self._clock())
        if isinstance(event, KeyringRequested):
            self._rotation.submit(event, now)
        else:
            self._rotation.receive(event, now)
        self._drain(now)

    async def call(
        self, verb: stream_protocol.Verb, argument: bytes, *, force: bool, seconds: float
    ) -> dict[str, object]:
        """Run a command for this process itself, and return the body of the response."""
        request, timeout_ms = next(self._ids), round(seconds * 1000)
        self._calls[request] = response = self._loop.create_future()
        self.on_service_event(
            KeyringRequested(_OWN_PROCESS, request, verb, force, timeout_ms, argument)
        )
        return await asyncio.shield(response)

    def on_transport_event(self, event: SessionEstablished | KeyReceived) -> None:
        """Process a session or key event from the secure transport."""
        now = Nanos(self._clock())
        self._rotation.submit(event, now)
        self._drain(now)

    def reconfigure(self, nodes: Sequence[NodeId], new_key: bytes) -> None:
        """Update the list of configured nodes, and switch to `new_key` unless it is empty."""
        self._rotation.reconfigure(nodes)
        if new_key:
            self._rotation.replace_keys(new_key)
            self._drain(Nanos(self._clock()))

    def close(self) -> None:
        """Cancel the timer and any queued write."""
        self.writer.close()
        while self._calls:
            self._calls.popitem()[1].set_result({"text": "the member has stopped"})
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    # -- effects and timer -------------------------------------------------------------------------

    def _drain(self, now: Nanos) -> None:
        """Execute all pending effects and rearm the timer."""
        run_effects(self._rotation.drain, self._execute)
        due = self._rotation.deadline()
        self._cancel_timer()
        self._timer = None
        if due is not None:
            self._timer = self._loop.call_at(max(due, now) / SECOND, self._on_timer)

    def _on_timer(self) -> None:
        try:
            now = Nanos(self._clock())
            self._rotation.expire(now)
            self._drain(now)
        except Exception as error:  # noqa: BLE001  the state may be inconsistent
            self._on_failure(error)

    def _on_stored(self, keys: Authkeys, error: str) -> None:
        try:
            now = Nanos(self._clock())
            self._rotation.submit(Stored(keys, error), now)
            self._drain(now)
        except Exception as failure:  # noqa: BLE001  the state may be inconsistent
            self._on_failure(failure)

    def _execute(self, effect: Effect) -> None:
        match effect:
            case Multicast():
                self._multicast(effect)
            case StoreKeys():
                self._files.on_change(effect.keys)
                self.writer.submit(effect.keys)
            case SendRecord() | KeysChanged():
                self.submit_to_transport(effect)
            case Progress() | CommandResult() if effect.client == _OWN_PROCESS:
                if isinstance(effect, CommandResult) and effect.request in self._calls:
                    self._calls.pop(effect.request).set_result(effect.body)
            case Progress():
                frame = stream_protocol.encode_progress(effect.request, _encode(effect.body))
                self._reply(effect.client, frame)
            case CommandResult():
                body = _encode(effect.body)
                self._reply(
                    effect.client, stream_protocol.encode_answer(effect.request, body, effect.error)
                )
            case Log():
                self._on_log(effect)
            case _:
                assert_never(effect)


def _encode(body: dict[str, object]) -> bytes:
    return dumps(body, separators=(",", ":")).encode()
