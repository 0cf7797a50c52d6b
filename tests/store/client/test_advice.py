"""The first error that a client sees points to the right remedy."""

import asyncio
from pathlib import Path
from typing import NoReturn

import pytest

import unisono
from unisono import blocking
from unisono.engine.client.instance import INSTANCE_VARIABLE
from unisono.store.client import url


async def test_missing_member_is_named_before_missing_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_node: object) -> NoReturn:
        raise unisono.ConnectionLost("Cannot connect to unisonod")

    def connect() -> None:
        with blocking.connect():
            pass

    monkeypatch.delenv(url.URL_VARIABLE, raising=False)
    monkeypatch.delenv(INSTANCE_VARIABLE, raising=False)
    monkeypatch.setattr(url, "MEMBER_RUN_DIR", tmp_path)
    for api in ("aio", "sync"):
        monkeypatch.setattr(f"unisono.engine.client.{api}.node.Node.ensure_open", fail)
    expected = r"^No member answered .*UNISONO_URL is not set.*Cannot connect to unisonod"
    with pytest.raises(unisono.ConnectionLost, match=expected):
        async with unisono.connect():
            pass
    with pytest.raises(unisono.ConnectionLost, match=expected):
        await asyncio.to_thread(connect)
