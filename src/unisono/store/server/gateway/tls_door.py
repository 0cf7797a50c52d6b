"""Admits the holders of certificates, while the cluster's keys and the revocations change.

Each accepted key has its own authority and TLS context. A client names its authority in the
server name indication (RFC 6066), so that it sees a member's certificate that it can verify.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import UsageError
from unisono._os.socket_driver import Socket
from unisono._os.wall_clock import wall_time
from unisono.store.server.clients import Principal, ServeOptions, name_certificate
from unisono.store.server.gateway import access, limits
from unisono.store.server.gateway.server import Gateway
from unisono.store.server.keyring import Keyring, KeyUser, follow_file
from unisono.store.wire.permissions import parse_uris
from unisono.store.wire.tls import RECORD_BYTES_MAX, TlsStream, check_context, name_authority

REMEMBERED_MAX: Final = 1024
"""How many credentials of past clients are kept, to warn before their key is removed."""


def _locate(file: str | os.PathLike[str]) -> Path:
    return Path(file).absolute()


class TlsDoor:
    """The TLS contexts of a gateway, and its rules for the certificates that they verify."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._keyring = Keyring()
        self._keys: dict[str, bytes] = {}
        self._contexts: dict[str, tuple[bytes, ssl.SSLContext]] = {}
        """Server names and contexts, by key fingerprint. The application's own has none."""
        self._revoked: frozenset[str] | None = None
        self._remembered: dict[Principal, None] = {}

    async def open(self, options: ServeOptions, stack: AsyncExitStack) -> None:
        """Follow the keys and the revocations until `stack` is closed."""
        keyring = self._gateway.member.keyring
        source = keyring.source if options.key_file is None else _locate(options.key_file)
        if options.tls is not None:
            check_context(options.tls)
            self._contexts[""] = b"", options.tls
        elif not source:
            raise UsageError("serving clients over TCP requires a key: pass `key_file` or `tls`")
        else:
            if source != keyring.source:
                keyring = await stack.enter_async_context(Keyring(source).follow_source())
            self._keyring, keyring.list_users = keyring, self._list_users
            self._on_keys()
            await asyncio.to_thread(self._create_contexts)
            keyring.on_change.append(self._on_keys)
            stack.callback(keyring.on_change.remove, self._on_keys)
            self._on_keys()
        default = access.revoked_path(source) if isinstance(source, Path) else None
        if file := options.revoked_file or default:
            path, seconds = _locate(file), limits.REVOCATION_POLL_SECONDS
            apply = partial(self._on_revoked, path)
            await stack.enter_async_context(follow_file(path, access.read_revoked, apply, seconds))

    def choose_context(self, stream: socket.socket) -> ssl.SSLContext:
        """Return the context for a peer whose first bytes have arrived. Raises OSError."""
        self._create_contexts()
        if len(self._contexts) > 1:
            # With `sni_callback`, a malformed name would make Python print a traceback.
            hello = stream.recv(RECORD_BYTES_MAX, socket.MSG_PEEK)
            for name, context in self._contexts.values():
                if name in hello:
                    return context
        return self._contexts[next(iter(self._keys), "")][1]

    def admit(self, stream: Socket, tls: TlsStream, host: str) -> None:
        """Accept or reject a peer that has completed its handshake."""
        keys = (key for key, (_, context) in self._contexts.items() if context is tls.context)
        client = Principal(
            name_certificate(tls.peer_name),
            parse_uris(tls.peer_uris),
            host,
            expiry_ns=tls.peer_expiry_ns,
            key=next(keys, "removed"),
            revoked_by=(tls.peer_name, access.name_serial(tls.peer_name, tls.peer_serial)),
        )
        if reason := self._explain_refusal(client):
            self._gateway.reject(stream, client, reason)
            return
        self._remembered[client._replace(host="")] = None
        if len(self._remembered) > REMEMBERED_MAX:
            del self._remembered[next(iter(self._remembered))]
        self._gateway.accept(stream, client)

    def _explain_refusal(self, client: Principal) -> str:
        if self._revoked and not self._revoked.isdisjoint(client.revoked_by):
            return f"the credentials of {client.name!r} have been revoked"
        if client.key and client.key not in self._keys:
            return f"the credentials of {client.name!r} belong to a key that has been removed"
        return ""

    def _create_contexts(self) -> None:
        for fingerprint in self._keys.keys() - self._contexts.keys():
            context = access.create_member_context(self._keys[fingerprint])
            self._contexts[fingerprint] = name_authority(context).encode(), context

    def _on_keys(self) -> None:
        """Contexts for new keys are left to the next handshake, which can afford to fail."""
        self._keys = {self._keyring.identify(key): key for key in self._keyring.keys.values()}
        self._contexts = {key: each for key, each in self._contexts.items() if key in self._keys}
        self._gateway.expel(self._explain_refusal)

    def _on_revoked(self, path: Path, revoked: frozenset[str]) -> None:
        before, self._revoked = self._revoked, revoked
        if before is None or before == revoked:
            return
        for name in revoked - before:
            self._gateway.member.audit.record(path, f"the credentials of {name!r} are revoked")
        for name in before - revoked:
            self._gateway.member.audit.record(path, f"{name!r} is no longer revoked")
        self._gateway.expel(self._explain_refusal)

    def _list_users(self) -> list[KeyUser]:
        clients = {*self._remembered, *(each.client for each in self._gateway.connections)}
        now_ns = wall_time()
        valid = (x for x in clients if (x.expiry_ns or 0) > now_ns and not self._explain_refusal(x))
        return sorted({KeyUser(each.name, each.key, each.host) for each in valid})
