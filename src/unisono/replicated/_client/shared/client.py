"""The implementation of `unisono.shared`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from unisono._base.errors import ConnectionLost, UsageError
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE, parse_member_options
from unisono.replicated._client.remote.client import TIMEOUT_SECONDS, Client
from unisono.replicated._client.remote.dial import Dialer
from unisono.replicated._client.shared.directory import member_directory
from unisono.replicated._client.shared.launcher import Launcher
from unisono.replicated._client.shared.settings import KEY_VARIABLE, Settings

IDLE_SECONDS: Final = 60.0
"""Longer than a restart of the application, and than gunicorn's graceful timeout."""
SECONDS_MAX: Final = 86_400
START_POLL_SECONDS: Final = 0.05


def shared(
    name: str,
    *,
    listen: str | None = None,
    advertise: str | None = None,
    peers: Iterable[str] = (),
    size: int | None = None,
    key_file: str | os.PathLike[str] | None = None,
    key: bytes | str | None = None,
    data_dir: str | os.PathLike[str] | None = None,
    namespace: str = DEFAULT_NAMESPACE,
    failover_timeout: float | None = None,
    generation: int = 0,
    idle_timeout: float = IDLE_SECONDS,
    timeout: float = TIMEOUT_SECONDS,
) -> Client:
    """Create a client of the one member that this user's processes on this host share.

    Opening the client starts the member as a detached process, unless it is already running. The
    member outlives restarts of the application, is restarted by its clients if it dies, and exits
    some time after the last of them. With only a name, it is a single node that keeps its data in
    memory and does not use the network.

    Opening raises ConfigError if the member cannot start, or is running with other settings.

    Args:
        name: The cluster name, which must be the same on all hosts. All programs of this user on
            this host that pass the same name share their data.
        listen: The member's address, as `"HOST:PORT"`. It may be omitted if exactly one of `peers`
            is an address of this host.
        advertise: The address at which the other members reach this one, if it is not `listen`.
        peers: The addresses of all members, including this host's, as `"HOST:PORT"`.
        size: The number of members, if `peers` only names some of them.
        key_file: The file that holds the cluster's key. It is created if it does not exist; copy it
            to the other hosts. A cluster with several members needs this or `key`.
        key: The key itself: 64 hexadecimal digits, or 128 to 4096 bytes. If neither this nor
            `key_file` is given, the environment variable `UNISONO_KEY` is used.
        data_dir: The directory in which the member stores the data. None keeps it in memory.
        namespace: Separates applications that share a cluster.
        failover_timeout: How long a member may be silent before the others continue without it, in
            seconds. See `embedded`.
        generation: Raise this to roll out other settings or a new release of Unisono. A client
            replaces a member of a lower generation, and accepts one of a higher generation
            whatever its settings.
        idle_timeout: How long the member keeps running without clients, in seconds.
        timeout: How long opening waits for the member to start, in seconds.

    Returns:
        A client that is not yet open.

    Raises:
        UsageError: If an argument is invalid. The member checks the addresses and the key.

    Example::

        async with unisono.shared("shop") as node:
            visits = await node.replicated("visits", replicated.Counter)
            await visits.add()
    """
    if isinstance(peers, str):
        raise UsageError(f"peers must be a list of addresses, got the string {peers!r}")
    if key is not None and key_file is not None:
        raise UsageError("pass either `key` or `key_file`, not both")
    for label, seconds in (("idle_timeout", idle_timeout), ("timeout", timeout)):
        if not 1 <= seconds <= SECONDS_MAX:
            raise UsageError(f"{label} must be between 1 and {SECONDS_MAX} s, got {seconds}")
    if type(generation) is not int:
        raise UsageError(f"generation must be an integer, got {generation!r}")
    directory = parse_member_options(data_dir, namespace, None).data_dir
    given = {
        "listen": listen,
        "advertise": advertise,
        "peers": ",".join(sorted(peers)) or None,
        "size": size,
        "key_file": None if key_file is None else Path(key_file).absolute(),
        "data_dir": directory,
        "namespace": namespace,
        "failover_timeout": None if failover_timeout is None else float(failover_timeout),
    }
    options = {option: str(value) for option, value in given.items() if value is not None}
    if key is None and key_file is None:
        key = os.environ.get(KEY_VARIABLE)
    secret = os.fsencode(key or b"")
    return SharedClient(Settings(name, options, secret, generation, idle_timeout, timeout))


class SharedClient(Client):
    """A client that keeps its member running."""

    __slots__ = ("_settings",)

    def __init__(self, settings: Settings) -> None:
        super().__init__((), Dialer(None, None), settings.timeout)
        self._settings = settings

    async def open(self) -> None:
        """Start the member if necessary, and connect to it. It need not have a majority yet.

        Raises:
            ConfigError: If the member cannot start, or is running with other settings.
            ConnectionLost: If the member does not answer within the client's timeout.
            UsageError: If the client is already open.
        """
        if self._running is None:
            launcher = Launcher(self._settings, member_directory(self._settings.name))
            await self._wait_for_member(launcher)
            self._addresses, self._dial = [launcher.address], lambda _: launcher.connect()
        await super().open()

    async def _wait_for_member(self, launcher: Launcher) -> None:
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        while True:
            try:
                (await launcher.connect()).close()
            except OSError as error:
                if now() > deadline:
                    problem = f"the shared member did not answer within {self._timeout:g} s"
                    raise ConnectionLost(f"{problem}: {error}") from error
                await asyncio.sleep(START_POLL_SECONDS)
            else:
                return
