"""Finding the member that serves the clients of a daemon, and starting one if there is none."""

import os
import stat
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final

from unisono._client.discovery import find_instance, member_socket
from unisono._client.url import Url
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE, IDLE_SECONDS
from unisono.replicated._client.shared.directory import list_member_directories
from unisono.replicated._client.shared.launcher import LOG, Launcher
from unisono.replicated._client.shared.settings import KEY_VARIABLE, Settings

SYSTEM_KEY_FILE: Final = Path("/etc/unisono-member.key")
ON_DEMAND_BIT: Final = stat.S_ISVTX
"""Marks the mode of a socket that stands in for a member until a client needs one."""

daemon_dialer: Final[ContextVar[Callable[[Url], Awaitable[Any]] | None]] = ContextVar(
    "unisono_daemon_dialer", default=None
)
"""The simulator's substitute for finding the member and connecting to it."""


class DaemonMember:
    """Prefers `unisono member --daemon` to a member that this user's clients start themselves."""

    def __init__(self, url: Url) -> None:
        instance = find_instance(url.instance)
        self._url = url
        self._instance = instance and instance.absolute()
        self._socket = member_socket(self._instance, url.namespace or DEFAULT_NAMESPACE)
        self._is_supervised = False
        self._launcher: Launcher | None = None
        self._has_objects = self._has_warned = False

    def on_open(self) -> None:
        """Note that the client uses objects, and not only locks and groups."""
        self._has_objects = True
        self._warn_of_loss()

    def _warn_of_loss(self) -> None:
        is_temporary = self._launcher is not None and not self._is_supervised
        if self._has_objects and is_temporary and not self._has_warned:
            self._has_warned = True
            LOG.warning(
                "This host has no permanent member, so objects are lost %g s after the last client "
                "exits: run `unisono member --daemon --data-dir DIR` on each node to keep them",
                IDLE_SECONDS,
            )

    def find(self) -> str:
        """Return the address to dial. Raises the same errors as `Launcher.find`."""
        # A member that has crashed or is being restarted counts too: its data must not be replaced.
        self._is_supervised = self._is_supervised or os.access(self._socket, os.F_OK)
        if not self._is_supervised:
            self._launcher = self._launcher or Launcher(self._describe(), self._instance)
            self._warn_of_loss()
            if self._url.start:
                return self._launcher.find()
            if self._launcher.is_listening():
                return self._launcher.address
        return f"unix:{self._socket}"

    def exists(self) -> bool:
        """Return True if there is a member, or a supervised one has left its socket behind."""
        with suppress(OSError):
            return not self._socket.stat().st_mode & ON_DEMAND_BIT
        directories = list_member_directories(of_daemons=True)
        directories += self._instance.glob("daemon-*") if self._instance else ()
        if not any(os.access(each / "member.sock", os.F_OK) for each in directories):
            return False  # a launcher would create its directory
        return Launcher(self._describe(), self._instance).is_listening()

    def _describe(self) -> Settings:
        url, instance = self._url, self._instance and self._instance.resolve()
        key = b"" if url.key_file else os.fsencode(os.environ.get(KEY_VARIABLE, ""))
        key_file = url.key_file and Path(url.key_file).absolute()
        if not (key or key_file or instance) and os.access(SYSTEM_KEY_FILE, os.R_OK):
            key_file = SYSTEM_KEY_FILE
        namespace = url.namespace or DEFAULT_NAMESPACE
        given = {"instance": instance, "namespace": namespace, "key_file": key_file}
        options = {name: str(value) for name, value in given.items() if value}
        flags = ["--daemon", "--private", "--in-memory"]
        if url.voters:  # it matters only for a new cluster, so later clients need not agree
            flags.append(f"--size={url.voters}")
        name = f"daemon:{instance or ''}?namespace={namespace}"
        return Settings(name, options, key, 0, IDLE_SECONDS, tuple(flags))
