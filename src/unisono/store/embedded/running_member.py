"""Start-up of an embedded member: resolve its address, load its key and form a ring.

A member that fails to start is cleaned up completely, and a member that stops leaves the ring
cleanly. The simulator replaces `start_member` through the `starter` context variable.
"""

import asyncio
import errno
import logging
import socket
import sys
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Protocol, TypeAlias

from unisono._base.errors import AddressUnavailable, UnisonoError, UsageError
from unisono._os.linux.key_file import ensure_key_file
from unisono.engine.client.aio.backend import Connection
from unisono.engine.config.settings import Failover, Settings
from unisono.engine.ring_interface import StoreVote
from unisono.store.embedded.addresses import Addresses, NotResolved
from unisono.store.embedded.background_log import BACKGROUND_LOG
from unisono.store.embedded.direct import DirectChannels
from unisono.store.embedded.key_store import MemberKeyStore
from unisono.store.embedded.member import Member
from unisono.store.embedded.member_log import MemberLog
from unisono.store.embedded.membership import PeerTracker
from unisono.store.embedded.names import NameResolver
from unisono.store.embedded.peer_table import PeerTable
from unisono.store.embedded.settings import make_settings
from unisono.store.server.keyring import Keyring

NO_KEY_FILE: Final = Path("/nonexistent")
"""Makes a single member without a key use an ephemeral one."""
RESOLVE_RETRY_SECONDS: Final = 0.5
SHARING_ADVICE: Final = (
    "If that is another worker of this application, run one `unisono member` on the host, and "
    "call unisono.connect() in place of embedded()"
)


@dataclass(frozen=True, slots=True)
class MemberSpec:
    """The validated arguments of `embedded`."""

    name: str
    members: PeerTable
    keyring: Keyring
    data_dir: Path | None
    failover: Failover


class RunningMember(Protocol):
    """The interface that an embedded node requires of its member."""

    @property
    def direct(self) -> DirectChannels:
        """The channels to the other members that bypass the ring."""
        ...

    def connect(self) -> Connection:
        """Open a connection to the member. Raises ConnectionLost if it has stopped."""
        ...

    def report_vote(self, vote: StoreVote) -> None:
        """Tell the health monitor whether the store can count on this member."""
        ...

    async def stop(self) -> None:
        """Leave the ring and release all resources."""
        ...


Start: TypeAlias = Callable[[MemberSpec, float], Awaitable[RunningMember]]
"""A function that starts a member, given a deadline in event-loop time for forming a ring."""
starter: Final[ContextVar[Start | None]] = ContextVar("unisono_starter", default=None)


async def start_member(spec: MemberSpec, deadline: float) -> RunningMember:
    """Start a member and return it once it is in a ring, possibly on its own.

    Raises:
        UsageError: If the local address cannot be determined.
        ConfigError: If the address or the key file cannot be used.
        UnisonoError: If the member fails or no ring forms before `deadline`.
    """
    if spec.members.hosts and sys.platform != "linux":
        raise UsageError("a member with `peers` or `listen` needs Linux: run one without them")
    handle = _MemberHandle(spec, deadline)
    try:
        return await handle.run()
    except BaseException:
        await handle.stop()
        raise


def open_thread_socket(member: RunningMember) -> socket.socket:
    """Open a connection for another thread. Call this in the loop of a real member."""
    assert isinstance(member, _MemberHandle)
    assert member._member is not None
    return member._member.server.open_socket()


class _MemberHandle:
    """The owner of a member and its helpers, which can stop them at any stage of start-up."""

    def __init__(self, spec: MemberSpec, deadline: float) -> None:
        self._spec = spec
        self._deadline = deadline
        self._log = MemberLog(spec.name)
        self._resolver = NameResolver(spec.members.hosts)
        self._member: Member | None = None
        self._tracker: PeerTracker | None = None

    async def run(self) -> RunningMember:
        """Start the member and its peer tracker, and wait for a ring."""
        settings = self._make_settings(await self._resolve_local_address())
        member = self._member = Member(settings, log=self._log, key_store=self._load_keys())
        if self._spec.keyring.source:
            self._spec.keyring.rotate = member.rotate
        try:
            member.start()
        except AddressUnavailable as error:
            if getattr(error.__cause__, "errno", 0) != errno.EADDRINUSE:
                raise
            raise AddressUnavailable(f"{error}. {SHARING_ADVICE}") from error.__cause__
        self._tracker = PeerTracker(member, self._spec.members, self._resolver, settings)
        await self._await_ring(member)
        return self

    @property
    def direct(self) -> DirectChannels:
        assert self._member is not None
        assert self._member.direct is not None
        return self._member.direct

    def connect(self) -> Connection:
        assert self._member is not None
        return self._member.server.connect()

    def report_vote(self, vote: StoreVote) -> None:
        if self._member is not None and not self._member.stopped.done():
            self._member.transport.submit(vote)

    async def stop(self) -> None:
        try:
            if self._tracker is not None:
                await self._tracker.close()
        finally:
            self._resolver.close()
            if self._member is not None:
                await self._member.stop()
                await BACKGROUND_LOG.flush()

    async def _resolve_local_address(self) -> Addresses:
        """Resolve all hosts, retrying until the local address is known. May raise UsageError."""
        now, reported = asyncio.get_running_loop().time, ""
        halfway = (now() + self._deadline) / 2 - RESOLVE_RETRY_SECONDS
        while True:
            addresses = await self._resolver.resolve_all()
            try:
                self._spec.members.locate(addresses)
                if self._spec.members.may_be_stale and now() < halfway:
                    raise NotResolved("the advertised name does not lead to this host")
            except NotResolved as error:  # DNS may take a while to list a new container
                if not self._resolver.has_names or now() + RESOLVE_RETRY_SECONDS > self._deadline:
                    raise
                if str(error) != reported:
                    reported = str(error)
                    self._log.write(logging.INFO, f"Waiting for name resolution: {reported}")
                await asyncio.sleep(RESOLVE_RETRY_SECONDS)
            else:
                return addresses

    def _make_settings(self, addresses: Addresses) -> Settings:
        spec = self._spec
        settings = make_settings(spec.name, str(NO_KEY_FILE), spec.members, addresses)
        return replace(settings, failover=spec.failover)

    def _load_keys(self) -> MemberKeyStore | None:
        keyring = self._spec.keyring
        keyring.cluster, source = self._spec.name, keyring.source
        if isinstance(source, Path) and ensure_key_file(source):
            text = f"created a new key in {source}: copy it to the members on other hosts"
            self._log.write(logging.INFO, text)
        return MemberKeyStore(keyring, self._spec.data_dir) if source else None

    async def _await_ring(self, member: Member) -> None:
        waiting = (member.formed, member.stopped)
        seconds = self._deadline - asyncio.get_running_loop().time()
        await asyncio.wait(waiting, timeout=seconds, return_when="FIRST_COMPLETED")
        if member.stopped.done():
            raise UnisonoError(f"the embedded member has stopped: {member.stopped.result()}")
        if not member.formed.done():
            raise UnisonoError(
                "timed out forming a ring: other members respond, but not all of them can reach "
                "each other; see the warnings of the `unisono` logger"
            )
