"""The URLs by which clients find a cluster."""

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TypedDict
from urllib.parse import quote, unquote

from unisono._base.errors import UsageError
from unisono._os.trusted_path import find_own_directory
from unisono.replicated._client.member_options import DEFAULT_NAMESPACE, parse_member_options
from unisono.replicated._client.remote.addresses import UNIX, parse_address

URL_VARIABLE: Final = "UNISONO_URL"
CREDENTIALS_VARIABLE: Final = "UNISONO_CREDENTIALS"
DAEMON: Final = "daemon:"
TLS: Final = "tls://"


class Options(TypedDict, total=False):
    """The rarely needed arguments of `connect`. None selects the URL's value or the default."""

    namespace: str | None
    member_uid: int | None
    protocol: str | None
    reconnect: bool | None


class Url(NamedTuple):
    """The addresses of members, or else a daemon, and the `Options`."""

    addresses: tuple[str, ...] = ()
    instance: str | None = None
    namespace: str | None = None
    member_uid: int | None = None
    protocol: str = "auto"
    reconnect: bool = False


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


def private_socket(*, create: bool = False) -> Path:
    """Return the socket on which `unisono member` serves the current user by default.

    With `create`, a directory in /tmp is created, so that no other user can take its name.
    """
    if runtime_directory := os.environ.get("XDG_RUNTIME_DIR"):
        return Path(runtime_directory, "unisono-member", "member.sock")
    stem = Path(f"/tmp/unisono-member-{os.geteuid()}")  # noqa: S108  # both ends check the owner
    return find_own_directory(stem, create=create) / "member.sock"


def format_url(addresses: Sequence[str]) -> str:
    """Return the URL of the members at some addresses, each `unix:PATH` or `HOST:PORT`."""
    quoted = [quote(each, safe="/:[]") for each in addresses]
    return ",".join(each if each.startswith(UNIX) else TLS + each for each in quoted)


def parse_url(url: str | os.PathLike[str] | None, options: Mapping[str, Any]) -> Url:
    """Parse a URL, whose query `options` override. Raises UsageError."""
    if url is None:
        url = os.environ.get(URL_VARIABLE) or DAEMON
    if not isinstance(url, str | os.PathLike):
        raise _invalid(url)
    if not isinstance(url, str) or url.startswith("/"):
        parsed, query = Url(instance=os.fspath(url)), ""
    else:
        location, _, query = url.partition("?")
        parsed = _parse_location(location)
    parsed = parsed._replace(**_parse_options(query, options, is_daemon=not parsed.addresses))
    namespace = DEFAULT_NAMESPACE if parsed.namespace is None else parsed.namespace
    parse_member_options(None, namespace, None)
    return parsed


def _parse_location(location: str) -> Url:
    if location.startswith(DAEMON):
        return Url(instance=unquote(location.removeprefix(DAEMON)) or None)
    if location == UNIX and hasattr(os, "geteuid"):  # anyone could create this socket in /tmp
        return Url((f"{UNIX}{private_socket()}",), member_uid=os.geteuid())
    if not location.startswith((TLS, UNIX)):
        raise _invalid(location)
    parts, namespace = [each.strip().removeprefix(TLS) for each in location.split(",")], ""
    if not parts[-1].startswith(UNIX):
        parts[-1], _, namespace = parts[-1].partition("/")
    addresses = tuple(dict.fromkeys(map(unquote, parts)))
    for address in addresses:
        parse_address(address)
    return Url(addresses, namespace=unquote(namespace) or None)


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
