"""Tests that MACs and cookies are bound to the key, message, address and time."""

import pytest

from unisono._base.crypto import derive
from unisono._base.errors import WireError
from unisono._base.ids import Nanos
from unisono.engine.net.ust.cookies import (
    COOKIE_LIFETIME_NS,
    CookieJar,
    first_mac,
    is_first_mac,
    open_cookie,
    second_mac,
)
from unisono.engine.net.ust.wire import NO_MAC

KEYS = derive(bytes(range(256)), "demo")
OTHERS = derive(bytes(range(256)), "other")
BODY = b"everything before the MACs"
NONCE = b"n" * 12
HERE, THERE = b"\x0a\0\0\1", b"\x0a\0\0\2"
START = Nanos(5)


def jar_with_cookie(address: bytes = HERE) -> tuple[CookieJar, bytes]:
    jar = CookieJar()
    jar.renew(b"1" * 32, START)
    mac = first_mac(KEYS, BODY)
    return jar, open_cookie(KEYS, jar.issue(KEYS, address, NONCE, mac), mac)


def test_first_mac_depends_on_key_and_body() -> None:
    mac = first_mac(KEYS, BODY)
    assert len(mac) == 16
    assert is_first_mac(KEYS, BODY, mac)
    assert not is_first_mac(OTHERS, BODY, mac)
    assert not is_first_mac(KEYS, BODY + b".", mac)


def test_cookie_is_bound_to_key_and_message() -> None:
    jar, cookie = jar_with_cookie()
    reply = jar.issue(KEYS, HERE, NONCE, first_mac(KEYS, BODY))
    assert cookie not in reply.sealed
    for keys, mac in ((OTHERS, first_mac(KEYS, BODY)), (KEYS, first_mac(KEYS, b"another"))):
        with pytest.raises(WireError):
            open_cookie(keys, reply, mac)


def test_second_mac_is_bound_to_source_address() -> None:
    jar, cookie = jar_with_cookie()
    mac = second_mac(cookie, BODY)
    assert jar.accepts(HERE, BODY, mac)
    assert not jar.accepts(THERE, BODY, mac)
    assert not jar.accepts(HERE, BODY + b".", mac)
    assert second_mac(None, BODY) == NO_MAC
    assert not jar.accepts(HERE, BODY, NO_MAC)


def test_cookie_survives_one_secret_renewal() -> None:
    jar, cookie = jar_with_cookie()
    mac = second_mac(cookie, BODY)
    later = Nanos(START + COOKIE_LIFETIME_NS)
    assert not jar.is_due(Nanos(later - 1))
    assert jar.is_due(later)
    jar.renew(b"2" * 32, later)
    assert jar.accepts(HERE, BODY, mac)
    jar.renew(b"3" * 32, Nanos(later + COOKIE_LIFETIME_NS))
    assert not jar.accepts(HERE, BODY, mac)


def test_expired_secret_is_not_kept_on_renewal() -> None:
    jar, cookie = jar_with_cookie()
    jar.renew(b"2" * 32, Nanos(START + 2 * COOKIE_LIFETIME_NS))
    assert not jar.accepts(HERE, BODY, second_mac(cookie, BODY))
