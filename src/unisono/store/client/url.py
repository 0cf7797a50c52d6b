"""The URLs by which clients find a cluster.

The library, the adapters and the commands all call `resolve_url`. It must never ask which sockets
exist or which processes run: two programs on a host would then reach different stores, depending on
when they started, and both could hold the same lock.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict
from urllib.parse import quote, unquote

from unisono._base.errors import UsageError
from unisono._os.trusted_path import find_own_directory
from unisono.engine.client.instance import find_instance
from unisono.store.client.member_options import DEFAULT_NAMESPACE, parse_member_options
from unisono.store.wire.addresses import UNIX, parse_address

if TYPE_CHECKING:
    from ssl import SSLContext

URL_VARIABLE: Final = "UNISONO_URL"
TEST_URL_VARIABLE: Final = "UNISONO_TEST_URL"
"""Set by the pytest plugin. It overrides the settings of Django and Celery, in subprocesses too."""
CREDENTIALS_VARIABLE: Final = "UNISONO_CREDENTIALS"
DAEMON: Final = "daemon:"
TLS: Final = "tls://"
MEMBER_RUN_DIR: Final = Path("/run/unisono-member")
"""The runtime directory of unisono-member.service."""
SYSTEM_MEMBER_SOCKET: Final = MEMBER_RUN_DIR / "member.sock"
"""The default store, whether or not its member runs on top of the daemon."""
TIMEOUT_SECONDS: Final = 10.0
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}
_COMMON_OPTIONS: Final[Mapping[str, Callable[[str], object]]] = {
    "namespace": str,
    "member_uid": int,
}
_DAEMON_OPTIONS: Final[Mapping[str, Callable[[str], object]]] = {
    **_COMMON_OPTIONS,
    "protocol": str,
    "reconnect": _BOOLEANS.__getitem__,
}


class Options(TypedDict, total=False):
    """The rarely needed arguments of `connect`. None selects the URL's value or the default."""

    namespace: str | None
    member_uid: int | None
    protocol: str | None
    reconnect: bool | None


class Url(NamedTuple):
    """Where a client finds the store and the daemon, and the `Options`."""

    text: str
    """The URL as the user wrote it, or empty for the default."""
    addresses: tuple[str, ...]
    has_daemon: bool = False
    instance: Path | None = None
    """The daemon's directory, unless it is the system-wide one."""
    namespace: str | None = None
    member_uid: int | None = None
    protocol: str = "auto"
    reconnect: bool = False

    @property
    def may_lack_daemon(self) -> bool:
        """Whether this names the system's member, which can also run on a ring of its own."""
        return self.has_daemon and self.instance is None

    def advise(self) -> str:
        """Return what to do if no member answers."""
        start = f"start one with `{self._format_command()}`"
        if self.text:
            return f"the URL is {self.text}: {start}, or correct the argument or {URL_VARIABLE}"
        return (
            f"{URL_VARIABLE} is not set, so the member must be at {self.addresses[0]}: {start}, or "
            f"set {URL_VARIABLE}, for example to `unix:` for a plain `unisono member`"
        )

    def _format_command(self) -> str:
        address, words = self.addresses[0], ["unisono", "member"]
        if address == f"{UNIX}{SYSTEM_MEMBER_SOCKET}":
            return "systemctl enable --now unisono-member"
        if self.has_daemon:
            words += ["--daemon", *(["--instance", str(self.instance)] if self.instance else [])]
        elif not address.startswith(UNIX):
            words += ["--serve", address, "--key-file", "FILE"]
        elif self.text.partition("?")[0] != UNIX:
            words += ["--serve", address]
        return shlex.join([*words, *(["--namespace", self.namespace] if self.namespace else [])])


class Destination(NamedTuple):
    """The settings from which both APIs create a session.

    It goes to the members that `url` names, or else to the one in this process.
    """

    timeout: float | None
    lease: float | None
    url: Url | None = None
    credentials: str | os.PathLike[str] | SSLContext | None = None

    @property
    def is_embedded(self) -> bool:
        """Whether the member runs in this process."""
        return self.url is None

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses to dial. That of an embedded member only appears in messages."""
        return self.url.addresses if self.url else ("the member in this process",)

    @property
    def session_options(self) -> dict[str, Any]:
        """The keyword arguments of a `Session`."""
        options: dict[str, Any] = {"timeout": self.timeout, "lease": self.lease}
        if self.url:
            options |= {"namespace": self.url.namespace, "advice": self.url.advise()}
        return options

    @property
    def label(self) -> str:
        """How messages refer to the members."""
        return ", ".join(self.addresses)

    def explain_missing_member(self) -> str:
        """Return why a call that needs a running member in this process fails."""
        if self.is_embedded:
            return "the embedded member is not running: use it inside its `with` or `async with`"
        return (
            f"this call needs embedded(), but the process is a client of {self.label}: use "
            "`unisono admin` or the options of `unisono member` instead"
        )


def resolve_url(url: str | os.PathLike[str] | None, options: Mapping[str, Any]) -> Url:
    """Return what a URL names, or else what the environment does, or else the system's member.

    Args:
        url: A URL, the path of a daemon's instance directory, or None.
        options: Values that override those in the URL's query.

    Raises:
        UsageError: If the URL or an option is invalid.
    """
    if url is None:
        url = os.environ.get(URL_VARIABLE) or find_instance(None)
    if url is None:
        parsed, query = Url("", (), has_daemon=True), ""
    elif not isinstance(url, str | os.PathLike):
        raise _invalid(url)
    elif not isinstance(url, str) or url.startswith("/"):
        text = DAEMON + quote(os.fspath(url), errors="surrogateescape")
        parsed, query = Url(text, (), has_daemon=True, instance=Path(url)), ""
    else:
        location, _, query = url.partition("?")
        parsed = _parse_location(url, location)
    parsed = parsed._replace(**_parse_options(query, options, is_daemon=parsed.has_daemon))
    namespace = DEFAULT_NAMESPACE if parsed.namespace is None else parsed.namespace
    parse_member_options(None, namespace, None)
    if not parsed.has_daemon:
        return parsed
    path = member_socket(parsed.instance, namespace).absolute()
    return parsed._replace(addresses=(f"{UNIX}{path}",))


def _parse_location(url: str, location: str) -> Url:
    if location.startswith(DAEMON):
        instance = find_instance(unquote(location.removeprefix(DAEMON)))
        return Url(url, (), has_daemon=True, instance=instance)
    if location == UNIX and hasattr(os, "geteuid"):  # anyone could create this socket in /tmp
        return Url(url, (f"{UNIX}{private_socket()}",), member_uid=os.geteuid())
    if not location.startswith((TLS, UNIX)):
        raise _invalid(location)
    parts, namespace = [each.strip().removeprefix(TLS) for each in location.split(",")], ""
    if not parts[-1].startswith(UNIX):
        parts[-1], _, namespace = parts[-1].partition("/")
    addresses = tuple(dict.fromkeys(map(unquote, parts)))
    for address in addresses:
        parse_address(address)
    return Url(url, addresses, namespace=unquote(namespace) or None)


def _parse_options(query: str, given: Mapping[str, Any], *, is_daemon: bool) -> dict[str, Any]:
    parsers = _DAEMON_OPTIONS if is_daemon else _COMMON_OPTIONS
    texts = {name: text for name, _, text in (x.partition("=") for x in query.split("&") if x)}
    options = {k: v for k, v in given.items() if v is not None or k not in _DAEMON_OPTIONS}
    for name in (*texts, *options):
        if name not in _DAEMON_OPTIONS:
            raise UsageError(f"unknown option {name!r}: expected one of {', '.join(parsers)}")
        if name not in parsers:
            raise UsageError(f"the option {name!r} applies only to a `{DAEMON}` URL")
    for name, text in texts.items():
        try:
            options.setdefault(name, parsers[name](unquote(text)))
        except (KeyError, ValueError):
            expected = "an integer" if parsers[name] is int else "true or false"
            raise UsageError(f"invalid option {name}={text}: expected {expected}") from None
    return options


def _invalid(url: object) -> UsageError:
    expected = "tls://HOST:PORT,...[/NAMESPACE], unix:PATH or daemon:[INSTANCE]"
    return UsageError(f"invalid URL {url!r}: expected {expected}")


def format_url(addresses: Sequence[str]) -> str:
    """Return the URL of the members at some addresses, each `unix:PATH` or `HOST:PORT`."""
    quoted = [quote(each, safe="/:[]") for each in addresses]
    return ",".join(each if each.startswith(UNIX) else TLS + each for each in quoted)


def member_socket(directory: Path | None, namespace: str) -> Path:
    """Return the socket on which `unisono member --daemon` serves a namespace."""
    suffix = ""
    if namespace != DEFAULT_NAMESPACE:  # the name itself may be too long for a socket's path
        from hashlib import blake2b

        suffix = "-" + blake2b(namespace.encode(), digest_size=6).hexdigest()
    return (directory or MEMBER_RUN_DIR) / f"member{suffix}.sock"


def private_socket(*, create: bool = False) -> Path:
    """Return the socket on which `unisono member` serves the current user by default.

    With `create`, a directory in /tmp is created, so that no other user can take its name.
    """
    if runtime_directory := os.environ.get("XDG_RUNTIME_DIR"):
        return Path(runtime_directory, "unisono-member", "member.sock")
    stem = Path(f"/tmp/unisono-member-{os.geteuid()}")  # noqa: S108  # both ends check the owner
    return find_own_directory(stem, create=create) / "member.sock"
