"""A node's secure transport (ust) and its keys.

Keys and sessions are never visible to the ring. This module, and with it `cryptography`, is
imported only when the transport is configured. Compare Corosync's exec/totemknet.c and the key
handling in totemconfig.c.
"""

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base.errors import ConfigError
from unisono._base.ids import MS, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._os.wall_clock import wall_time
from unisono.engine.config.settings import SecureSettings, Settings
from unisono.engine.driver.driver import LocalClients, NodeDriver
from unisono.engine.driver.key_files import derive_static_keys, load_authkeys, read_private_key
from unisono.engine.driver.keyring_driver import KeyFiles, KeyringDriver, KeyStore
from unisono.engine.net.sockets.linked import LinkedTransport
from unisono.engine.net.sockets.secure_factory import SecureOwner, open_secure_transport
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.rotation import Rotation
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.net.ust.wire import BOOT_BYTES
from unisono.engine.ring_interface import KeyringDelivered, KeyringRequested, KeyringView, NodeDown

if TYPE_CHECKING:
    from unisono._base.control import DiskWriteStatus


class SecureNetwork:
    """The secure transport and its key rotation. No socket exists until `open` is called."""

    __slots__ = (
        "_context", "_driver", "_keyring", "_loop", "_on_failure", "_on_log", "_clock",
        "_key_file", "_private_key", "_transport",
    )  # fmt: skip

    def __init__(
        self,
        settings: Settings,
        secure: SecureSettings,
        driver: NodeDriver,
        ipc: LocalClients,
        *,
        config_file: Path,
        on_log: Callable[[Log], None],
        on_failure: Callable[[Exception], None],
        clock: Callable[[], int],
        loop: asyncio.AbstractEventLoop,
        store: KeyStore | None = None,
    ) -> None:
        """Load the keys, unless `store` has. Raises ConfigError if they are missing or invalid."""
        self._driver = driver
        self._on_log = on_log
        self._on_failure = on_failure
        self._clock = clock
        self._loop = loop
        self._key_file = secure.key_file
        self._transport: LinkedTransport | None = None
        if store is None:
            name, is_alone = settings.cluster_name, len(settings.nodes) == 1
            store = KeyFiles(secure, load_authkeys(secure, name, config_file, single_node=is_alone))
        keys = store.keys
        store.on_change(keys)
        X25519PrivateKey.generate()  # imports OpenSSL's bindings now, not in the first handshake
        self._private_key = read_private_key(secure)
        self._context = Context(
            settings.node_id,
            settings.cluster_name,
            Keyring(keys.active.keys),
            CIPHERS[secure.cipher],
            os.urandom,
            os.urandom(BOOT_BYTES),
            config_version=settings.config_version,
            accepts_unlisted=secure.accepts_unlisted,
            wall_ms=lambda: wall_time() // MS,
            static_keys=derive_static_keys(
                self._private_key, secure, settings.nodes, settings.node_id
            ),
        )
        self._keyring = KeyringDriver(
            Rotation(self._context, keys, [node.node_id for node in settings.nodes]),
            store,
            node_id=settings.node_id,
            multicast=driver.submit,
            reply=ipc.clients.reply,
            on_log=on_log,
            on_failure=on_failure,
            clock=clock,
            loop=loop,
        )
        driver.register_handler(
            self._keyring.on_service_event, KeyringView, KeyringDelivered, KeyringRequested
        )

    @property
    def keyring(self) -> KeyringDriver:
        """The driver of the key rotation."""
        return self._keyring

    def open(self, settings: Settings) -> LinkedTransport:
        """Open the sockets and return the transport. Raises ConfigError if that fails."""
        owner = SecureOwner(
            self._context,
            self._on_node_down,
            self._keyring.on_transport_event,
            self._on_failure,
            self._clock,
        )
        transport = self._transport = open_secure_transport(
            settings, self._driver.received, on_log=self._on_log, loop=self._loop, owner=owner
        )
        self._keyring.submit_to_transport = transport.submit
        return transport

    def reconfigure(self, settings: Settings, secure: SecureSettings) -> None:
        """Apply a changed node list or key file. Call this before reconfiguring the transport."""
        self._reload_static_keys(secure, settings)
        self._context.config_version = settings.config_version
        self._keyring.reconfigure([node.node_id for node in settings.nodes], secure.new_key)

    def with_new_key(self, settings: Settings, config_file: Path) -> Settings:
        """Return `settings` with the key that a restart would use, if this node does not have it.

        The call blocks, and may be made from any thread. Raises ConfigError if the key is unusable.
        """
        secure, ring = settings.transport.secure, self._context.keyring
        if secure is None or secure.key or not Path(secure.key_file).exists():
            return settings
        key = load_authkeys(secure, self._context.cluster, config_file, single_node=False).active
        if key.kid in (keys.kid for keys in (ring.next, ring.active, ring.previous) if keys):
            return settings
        if key.kid in ring.retired or secure.key_file != self._key_file:
            raise ConfigError(
                f"a reload cannot switch to the key in {secure.key_file}; write a key that was "
                f"never used to {self._key_file}, or stop unisonod on all nodes and start it again"
            )
        secure = replace(secure, new_key=key.raw)
        return replace(settings, transport=replace(settings.transport, secure=secure))

    def disk_write(self) -> "DiskWriteStatus":
        """Return the state of the key files for the status report."""
        return self._keyring.writer.status()

    def disown(self) -> None:
        """Close the inherited sockets in a forked child."""
        if self._transport is not None:
            self._transport.disown()

    def close(self) -> None:
        """Cancel the key rotation timer. This is idempotent."""
        self._keyring.close()

    def _reload_static_keys(self, secure: SecureSettings, settings: Settings) -> None:
        """Derive the static keys of new nodes. The reload has just validated them."""
        try:
            keys = derive_static_keys(self._private_key, secure, settings.nodes, settings.node_id)
        except ConfigError as error:
            self._on_log(Log(LogEvent.CONFIGURATION_REFUSED, text=str(error)))
        else:
            self._context.static_keys = keys

    def _on_node_down(self, node: NodeId) -> None:
        """Exclude a node from the ring because it has exited."""
        self._driver.submit(NodeDown(node))
