"""What `status`, `doctor`, `view` and `metrics` observe: a daemon, a member, or both."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from msgspec import msgpack

from unisono._base.errors import (
    ConnectionLost,
    PermissionDenied,
    Unavailable,
    UnisonoError,
    UsageError,
)
from unisono._cli.client_command import add_location, connect, find_url
from unisono._client.discovery import (
    connect_stream,
    cpg_endpoint,
    find_instance,
    member_socket,
    stream_endpoint,
)
from unisono._client.url import DAEMON, URL_VARIABLE, parse_url, private_socket
from unisono._linux.command import between
from unisono._linux.qb.endpoint import Endpoint
from unisono._runtime.instance import Instance
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE
from unisono.replicated._client.remote.addresses import UNIX, is_tcp
from unisono.replicated._server.admin.overview import Overview, decode_overview

if TYPE_CHECKING:
    from unisono._base.status import Status
    from unisono._client.aio.cluster import Cluster

TIMEOUT_SECONDS: Final = 10.0
RING_TIMEOUT_SECONDS: Final = 3.0
_SILENCE: Final = logging.NullHandler()


class Reading(NamedTuple):
    """A member's answer, or else the `error` that says why there is none."""

    store: Overview | None
    ring: Status | None = None
    """The member's view of its ring, unless the local daemon is observed or the ring has none."""
    error: str = ""
    is_denied: bool = False


def add_target(parser: argparse.ArgumentParser) -> None:
    """Add the options from which a `Target` is created."""
    group = parser.add_argument_group("connection")
    add_location(group)
    group.add_argument(
        "--timeout",
        type=between(0.1, 86_400.0, float),
        default=TIMEOUT_SECONDS,
        metavar="SECONDS",
        help=f"how long to wait for a member (default: {TIMEOUT_SECONDS:g})",
    )


class Target:
    """Never forgets a daemon or a member that it has found, so that its exit shows as a failure."""

    def __init__(self, options: argparse.Namespace) -> None:
        """Apply the options. Raises UsageError if they are invalid."""
        self.instance = find_instance(options.instance)
        self.url: str | None = None
        """The member's URL, once one has been named or found."""
        self.is_named = False
        """Whether the user has named a member, which makes this host's daemons irrelevant."""
        self.timeout: float = options.timeout
        self._options = options
        self._client: Cluster | None = None
        self._has_seen_daemon = False
        parsed = parse_url(url := _select_url(options), {})
        if parsed.addresses:
            self.is_named = _has_url(options)
        else:
            self.instance = find_instance(parsed.instance)
        if options.credentials and not self.is_named:
            raise UsageError("--credentials needs the URL of a member: pass --url tls://HOST:PORT")
        if parsed.addresses or parsed.namespace or options.namespace:
            self.url = url

    def _find_member(self) -> str | None:
        with suppress(UnisonoError, OSError):
            parsed = parse_url(url := _select_url(self._options), {})
            path = member_socket(self.instance, parsed.namespace or DEFAULT_NAMESPACE)
            if parsed.addresses or os.access(path, os.F_OK):
                return url
        return None

    def has_daemon(self) -> bool:
        """Return True unless there is a member, and it does without a unisonod on this host."""
        if self.is_named:
            return False
        self.url = self.url or self._find_member()
        if self.url is None or self._has_seen_daemon:
            return True
        if _listens(stream_endpoint(self.instance)):
            self._has_seen_daemon = True
            return True
        if _listens(cpg_endpoint(self.instance)):
            return False  # Corosync
        has_crashed = os.access(Instance(self.instance).pid_file, os.F_OK)
        return has_crashed or not parse_url(self.url, {}).addresses

    async def read(self, *, diagnosis: bool = True) -> Reading | None:
        """Ask the member, if there is one. The connection stays open until `aclose`."""
        needs_ring = not self.has_daemon()
        if self.url is None:
            return None
        try:
            async with asyncio.timeout(self.timeout):
                return await self._ask(needs_ring=needs_ring, diagnosis=diagnosis)
        except (UnisonoError, OSError) as error:
            reason = str(error)
            if self._client and not reason:
                session = self._client._session
                reason = session.explain_unavailability() or f"{session.address}: no answer"
            await self.aclose()
            text = f"Cannot query the member: {reason}"
            return Reading(None, error=text, is_denied=isinstance(error, PermissionDenied))

    async def _ask(self, *, needs_ring: bool, diagnosis: bool) -> Reading:
        if self._client is None:
            logging.getLogger("unisono").addHandler(_SILENCE)  # the reading gives the reason
            found = {"url": self.url, "instance": None}
            self._client = connect(argparse.Namespace(**vars(self._options) | found), timeout=None)
        session = self._client._session
        if not any(map(is_tcp, session.addresses)):  # a local failure is certain
            channel = session.core.channel
            await session.until(lambda: channel.is_greeted or channel.lacks_majority)
            if not channel.is_greeted:
                raise Unavailable(session.explain_unavailability())
        store = decode_overview(await session.read("admin", "", "overview"))
        ring = None
        if needs_ring:
            with suppress(UnisonoError):  # it is Corosync's, or its daemon is lost
                arguments = "admin", "", "ring", (diagnosis,)
                ring = msgpack.decode(await session.read(*arguments, timeout=RING_TIMEOUT_SECONDS))
        return Reading(store, cast("Status | None", ring))

    def read_once(self, pause: float = 0.0) -> list[Reading]:
        """Return a reading if there is a member, and with its ring another one after `pause`."""

        async def read() -> list[Reading | None]:
            async with aclosing(self):
                first = await self.read()
                if not (pause and first and first.ring):
                    return [first]
                await asyncio.sleep(pause)
                return [first, await self.read()]

        self.has_daemon()
        return [*filter(None, asyncio.run(read()))] if self.url else []

    def is_optional(self, reading: Reading) -> bool:
        """Return True if a user who observes the daemon merely has no access to its member."""
        return reading.is_denied and not self._options.namespace and self.has_daemon()

    async def aclose(self) -> None:
        """Disconnect from the member."""
        client, self._client = self._client, None
        if client is not None:
            await client.close()


def _has_url(options: argparse.Namespace) -> bool:
    return bool(options.url or os.environ.get(URL_VARIABLE))


def _select_url(options: argparse.Namespace) -> str:
    """Return the usual URL, unless a killed development member would hide a running daemon's."""
    url = find_url(options)
    is_stale = url == UNIX and not (_has_url(options) or _listens(Endpoint("", private_socket())))
    return DAEMON if is_stale and _listens(stream_endpoint(None)) else url


def _listens(endpoint: Endpoint) -> bool:
    try:
        connect_stream(endpoint).close()
    except (UnisonoError, OSError) as error:
        return not isinstance(error, ConnectionLost)
    return True
