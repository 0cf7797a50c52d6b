"""The URLs that everything must accept or refuse alike. The checks in `hosted` use them too."""

import os
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from unisono.store.client.aio.route import Route
from unisono.store.client.sync.route import Route as BlockingRoute
from unisono.store.client.url import SCHEME, Destination, private_socket

DEFAULT = "tls://default:1/env?lease=7"
TWO = ("a:1", "b:2")
VALID: dict[str, dict[str, Any]] = {
    "unisono://": {"addresses": ("default:1",), "namespace": "env", "lease": 7},
    "unisono:///shop?lease=30": {"addresses": ("default:1",), "namespace": "shop", "lease": 30},
    "unisono://a:1,b:2": {"addresses": TWO, "namespace": None, "credentials": "env.pem"},
    "unisono://a:1,b:2/": {"addresses": TWO, "namespace": None},
    "unisono://a:1,b:2/shop": {"addresses": TWO, "namespace": "shop"},
    "unisono://[::1]:1,[::2]:2,a:1": {"addresses": ("[::1]:1", "[::2]:2", "a:1")},
    "unisono://a:1,%5B::2%5D:2": {"addresses": ("a:1", "[::2]:2")},
    "unisono://a:1?credentials=/c++/a@b%3B.pem": {"credentials": "/c++/a@b;.pem"},
    "unisono://a:1?lease=30&timeout=2.5": {"lease": 30, "timeout": 2.5},
    "unisono://unix:": {"addresses": (f"unix:{private_socket()}",)},
    "unisono://unix:/a+b@c#d,unix:/e": {"addresses": ("unix:/a+b@c#d", "unix:/e")},
    "unisono://unix:/a?namespace=b&member_uid=7": {"namespace": "b", "member_uid": 7},
    "tls://a:1,b:2/shop?lease=30": {"addresses": TWO, "namespace": "shop", "lease": 30},
    "a:1, b:2": {"addresses": TWO},
    "unix:/a?timeout=2.5": {"addresses": ("unix:/a",), "timeout": 2.5},
}
INVALID = {
    "unisono://a": "invalid address 'a'",
    "unisono://a:1,": "invalid address ''",
    "unisono://::1:1": "invalid address '::1:1'",
    "unisono://a:1/x/y": "without a slash",
    "unisono://a:1;unisono://b:2": "separate addresses with commas",
    "unisono://user:secret@a:1": "replace the user and password",
    "unisono://a:1?colour=red": "unknown option 'colour'",
    "unisono://a:1?reconnect=1": "only to a `daemon:` URL",
    "unisono://?lease=soon": "a positive number of seconds",
    "unisono://a:1?timeout=nan": "a positive number of seconds",
    "unisono://user:secret/word@a:1": "replace the user and password",
    "unisono://user:secret?word@a:1": "replace the user and password",
    "redis://:secret@a:1": "invalid URL 'redis://'",
    "nonsense": "invalid URL 'nonsense'",
}


class Reached(BaseException):
    """Stops an entry as soon as it has decided where to connect."""


def _stop(_: object, destination: Destination, *__: object) -> None:
    raise Reached(destination)


def check_urls(
    use: Callable[[str], object], *, needs_scheme: bool = False, ignored: tuple[str, ...] = ()
) -> None:
    """Give every URL to `use`, which must create a client or raise an exception.

    Args:
        use: The entry under test.
        needs_scheme: Whether the host project finds the adapter by the URL's scheme.
        ignored: The options that the entry replaces with settings of its own.
    """
    variables = {"UNISONO_URL": DEFAULT, "UNISONO_CREDENTIALS": "env.pem"}
    with (
        mock.patch.object(Route, "__init__", _stop),
        mock.patch.object(BlockingRoute, "__init__", _stop),
    ):
        for url in (*VALID, *INVALID):
            if needs_scheme and not url.startswith(SCHEME):
                continue
            with mock.patch.dict(os.environ, variables):
                if url in INVALID:
                    with pytest.raises(Exception, match=INVALID[url]) as refusal:
                        use(url)
                    assert "secret" not in str(refusal.value)
                    continue
                try:
                    use(url)
                except* Reached as group:
                    (destination,) = group.exceptions[0].args
                else:
                    pytest.fail(f"no client was created for {url}")
            found = destination.url._asdict() | destination._asdict()
            expected = {name: value for name, value in VALID[url].items() if name not in ignored}
            assert {name: found[name] for name in expected} == expected, url


def check_never_leased(use: Callable[[str], object]) -> None:
    """Check that the client that `use` creates from a URL cannot be made to read under a lease."""
    for url in SCHEME, "unisono://a:1?reads=leased":
        with (
            mock.patch.object(BlockingRoute, "__init__", _stop),
            mock.patch.dict(os.environ, UNISONO_URL="a:1?reads=leased"),
            pytest.raises(Reached) as reached,
        ):
            use(url)
        assert reached.value.args[0].session_options["reads"] == "linearizable", url
