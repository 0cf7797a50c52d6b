"""The URLs by which clients find a cluster.

The library, the adapters and the commands all call `resolve_url`. It must never ask which sockets
exist or which processes run: two programs on a host would then reach different stores, depending on
when they started, and both could hold the same lock.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, TypedDict, TypeVar, cast
from urllib.parse import quote, unquote

from unisono._base.errors import UsageError
from unisono._base.inline_calls import run_inline
from unisono._os.systemd import has_systemd
from unisono._os.trusted_path import find_own_directory
from unisono.engine.client.instance import find_instance
from unisono.store.client.member_options import DEFAULT_NAMESPACE, parse_member_options
from unisono.store.wire.addresses import OWNER_SOCKET, UNIX, is_tcp, parse_address

if TYPE_CHECKING:
    from ssl import SSLContext

T = TypeVar("T")

URL_VARIABLE: Final = "UNISONO_URL"
TEST_URL_VARIABLE: Final = "UNISONO_TEST_URL"
"""Set by the pytest plugin. It overrides the settings of Django and Celery, in subprocesses too."""
DATA_DIR_VARIABLE: Final = "UNISONO_MEMBER_DATA_DIR"
CREDENTIALS_VARIABLE: Final = "UNISONO_CREDENTIALS"
SCHEME: Final = "unisono://"
DAEMON: Final = "daemon:"
TLS: Final = "tls://"
MEMBER_RUN_DIR: Final = Path("/run/unisono-member")
"""The runtime directory of unisono-member.service."""
MEMBER_STATE_DIR: Final = Path("/var/lib/unisono-member")
"""The data directory of unisono-member.service."""
SYSTEM_MEMBER_SOCKET: Final = MEMBER_RUN_DIR / "member.sock"
"""The default store, whether or not its member runs on top of the daemon."""
TIMEOUT_SECONDS: Final = 10.0
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}


class DefaultTimeout(float):
    """A timeout that the user has not chosen, and that the one in the URL therefore overrides."""


DEFAULT_TIMEOUT: Final = DefaultTimeout(TIMEOUT_SECONDS)


def _parse_seconds(text: str) -> float:
    if not 0 < (seconds := float(text)) < inf:
        raise ValueError(text)
    return seconds


_OPTIONS: Final[Mapping[str, tuple[Callable[[str], object], str]]] = {
    "credentials": (str, "a path"),
    "lease": (_parse_seconds, "a positive number of seconds"),
    "reads": (str, "linearizable or leased"),
    "timeout": (_parse_seconds, "a positive number of seconds"),
    "namespace": (str, "a name"),
    "member_uid": (int, "an integer"),
    "protocol": (str, "a name"),
    "reconnect": (_BOOLEANS.__getitem__, "true or false"),
}
"""The parser of each option of the query, and what it expects."""
_DAEMON_OPTIONS: Final = ("protocol", "reconnect")


class Options(TypedDict, total=False):
    """The rarely needed arguments of `connect`. None selects the URL's value or the default."""

    reads: Literal["linearizable", "leased"] | None
    namespace: str | None
    member_uid: int | None
    protocol: str | None
    reconnect: bool | None


class _ParsedOptions(TypedDict, total=False):
    """The results of the parsers in `_OPTIONS`."""

    credentials: str
    lease: float
    reads: str
    timeout: float
    namespace: str
    member_uid: int
    protocol: str
    reconnect: bool


class Url(NamedTuple):
    """Where a client finds the store and the daemon, and the options of the query."""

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
    credentials: str | None = None
    lease: float | None = None
    timeout: float | None = None
    reads: str | None = None
    data_dir: Path | None = None
    """The member's directory, if the process has found the member through its environment."""

    def choose_timeout(self, given: T) -> T | float:
        """Return the timeout that the user has given, or else the URL's, or else the default."""
        return (self.timeout or float(given)) if isinstance(given, DefaultTimeout) else given

    @property
    def may_lack_daemon(self) -> bool:
        """Whether this names the system's member, which can also run on a ring of its own."""
        return self.has_daemon and self.instance is None

    def explain_absence(self) -> str:
        """Return the remedy if no member is selected and none is to be expected, or else "".

        A host with a daemon, or with the directories of the system's member, may be booting or
        restarting that member. Its clients wait, like those of a selected member.
        """
        if self.text or run_inline.get():  # a simulation has nothing to do with this host
            return ""
        if any(map(os.path.exists, (MEMBER_RUN_DIR, MEMBER_STATE_DIR))):
            return ""
        from unisono._os.linux.endpoint import Endpoint
        from unisono.engine.client.discovery import is_listening, libqb_endpoint, stream_endpoint

        if is_listening(stream_endpoint(None)) or is_listening(libqb_endpoint(None, "cpg")):
            return ""
        select = f"export {URL_VARIABLE}={UNIX}"
        if is_listening(Endpoint("member", private_socket())):
            return f"No member is selected. Yours is running: {select}"
        return f"No member is selected. Start one with `unisono member`, then: {select}"

    def advise(self) -> str:
        """Return what to do if no member answers.

        It must not suggest a command that starts another member, whose store would be empty.
        """
        if self.data_dir:
            member = f"the member of {DATA_DIR_VARIABLE}"
            return f"{member} is starting or has stopped: see its log, and restart it if need be"
        if any(map(is_tcp, self.addresses)):
            return f"restart any member that is down, or check the URL {self.text} and the network"
        restart = "restart that member with its usual options"
        if self.addresses[0] == f"{UNIX}{SYSTEM_MEMBER_SOCKET}" and has_systemd():
            restart = "restart that member with `systemctl restart unisono-member`"
        if self.text:
            return f"the URL is {self.text}: {restart}, or correct the argument or {URL_VARIABLE}"
        return (
            f"{URL_VARIABLE} is not set, so the member must be at {self.addresses[0]}: {restart}, "
            f"or set {URL_VARIABLE}, for example to `unix:` for a plain `unisono member`"
        )


class SessionOptions(TypedDict, total=False):
    """The keyword arguments of a `Session`."""

    timeout: float | None
    lease: float | None
    reads: str
    namespace: str | None
    advice: str
    explain_absence: Callable[[], str]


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
    def session_options(self) -> SessionOptions:
        """The keyword arguments of a `Session`."""
        options: SessionOptions = {"timeout": self.timeout, "lease": self.lease}
        if self.url:
            options |= {"namespace": self.url.namespace, "advice": self.url.advise()}
            options["explain_absence"] = self.url.explain_absence
            if self.url.reads is not None:
                options["reads"] = self.url.reads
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


def resolve_url(url: str | os.PathLike[str] | None, options: Mapping[str, object]) -> Url:
    """Return what a URL names, or else what the environment does, or else the system's member.

    Args:
        url: A URL, the path of a daemon's instance directory, or None.
        options: Values that override those in the URL's query.

    Raises:
        UsageError: If the URL or an option is invalid.
    """
    default = os.environ.get(URL_VARIABLE) or SCHEME
    parsed = _parse(SCHEME if url is None else url, lambda: _parse(default, _find_local))
    given = {k: v for k, v in options.items() if v is not None or k not in _OPTIONS}
    parsed = _apply_options(parsed, given)
    namespace = DEFAULT_NAMESPACE if parsed.namespace is None else parsed.namespace
    parse_member_options(None, namespace, None)
    if not parsed.has_daemon:
        return parsed
    path = member_socket(parsed.instance, namespace).absolute()
    return parsed._replace(addresses=(f"{UNIX}{path}",))


def _parse(url: object, find_default: Callable[[], Url]) -> Url:
    if isinstance(url, os.PathLike) or (isinstance(url, str) and url.startswith("/")):
        return _describe_instance(Path(url))
    if not isinstance(url, str):
        raise _invalid(f"of type {type(url).__name__}")
    if ";" in url:  # kombu would split the URL there
        raise UsageError("invalid URL: separate addresses with commas, and write `;` as %3B")
    location, _, query = url.removeprefix(SCHEME).partition("?")
    if url.startswith(SCHEME) and not location.partition("/")[0]:
        parsed = find_default()
        parsed = parsed._replace(namespace=_unquote(location[1:]) or parsed.namespace)
    else:
        parsed = _parse_location(url, location)
    pairs = [each.partition("=") for each in query.split("&") if each]
    options: dict[str, object] = {}
    for name, _, text in pairs:
        if options.setdefault(name, value := _parse_option(name, text)) != value:
            raise UsageError(f"invalid URL: the option {name!r} has two values")
    return _apply_options(parsed, options)


def _find_local() -> Url:
    if instance := find_instance(None):
        return _describe_instance(instance)
    if not (directory := os.environ.get(DATA_DIR_VARIABLE)):
        return Url("", (), has_daemon=True)
    address = owner_address(Path(directory))
    return Url(format_url([address]), (address,), data_dir=Path(directory))


def _describe_instance(instance: Path) -> Url:
    text = DAEMON + quote(os.fspath(instance), errors="surrogateescape")
    return Url(text, (), has_daemon=True, instance=instance)


def _parse_location(url: str, location: str) -> Url:
    if location.startswith(DAEMON):
        instance = find_instance(_unquote(location.removeprefix(DAEMON)))
        return Url(url, (), has_daemon=True, instance=instance)
    if location == UNIX and hasattr(os, "geteuid"):  # anyone could create this socket in /tmp
        return Url(url, (f"{UNIX}{private_socket()}",), member_uid=os.geteuid())
    parts, namespace = [each.strip().removeprefix(TLS) for each in location.split(",")], ""
    for part in (each for each in parts if not each.startswith(UNIX)):
        # These messages end up in logs, so they must not repeat a password.
        if "://" in part or ":" not in url:
            raise _invalid(repr("".join(part.partition("://")[:2])))
        if "@" in url.partition("=")[0]:  # a password may contain `/` or `?`
            raise UsageError("invalid URL: replace the user and password with ?credentials=FILE")
    if not parts[-1].startswith(UNIX):
        parts[-1], _, namespace = parts[-1].partition("/")
    addresses = tuple(dict.fromkeys(map(_unquote, parts)))
    for address in addresses:
        parse_address(address)
    return Url(url, addresses, namespace=_unquote(namespace) or None)


def _unquote(text: str) -> str:
    """Undo `quote` for a path too, whose bytes need not be UTF-8."""
    return unquote(text, errors="surrogateescape")


def _parse_option(name: str, text: str) -> object:
    parse, expected = _OPTIONS.get(name, (str, ""))
    try:
        return parse(_unquote(text))
    except (KeyError, ValueError):
        raise UsageError(f"invalid option {name}={text}: expected {expected}") from None


def _apply_options(url: Url, options: Mapping[str, object]) -> Url:
    for name in options:
        if name not in _OPTIONS:
            raise UsageError(f"unknown option {name!r}: expected one of {', '.join(_OPTIONS)}")
        if name in _DAEMON_OPTIONS and not url.has_daemon:
            raise UsageError(f"the option {name!r} applies only to a `{DAEMON}` URL")
    return url._replace(**cast("_ParsedOptions", options))


def _invalid(description: str) -> UsageError:
    expected = f"{SCHEME}[HOST:PORT,...][/NAMESPACE], unix:[PATH] or daemon:[INSTANCE]"
    return UsageError(f"invalid URL {description}: expected {expected}")


def format_url(addresses: Sequence[str]) -> str:
    """Return the URL of the members at some addresses, each `unix:PATH` or `HOST:PORT`."""
    quoted = [quote(each, safe="/:[]", errors="surrogateescape") for each in addresses]
    return ",".join(each if each.startswith(UNIX) else TLS + each for each in quoted)


def owner_address(data_dir: Path) -> str:
    """Return the address at which the member in a directory serves its own user and root."""
    return f"{UNIX}{data_dir.absolute() / OWNER_SOCKET}"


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
