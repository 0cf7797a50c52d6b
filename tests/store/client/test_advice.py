"""The first error that a client sees points to the right remedy."""

import asyncio
from pathlib import Path
from typing import NoReturn

import pytest

import unisono
from tests.store.support.real_members import members
from unisono import blocking
from unisono.engine.client.instance import INSTANCE_VARIABLE
from unisono.store.client import url
from unisono.store.server.gateway import connection
from unisono.store.wire import messages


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


async def test_refusal_by_an_older_member_points_to_the_upgrade_guide(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member words the refusal, and 0.3.0 does not know that its data cannot be upgraded."""

    def refuse(self: connection.Connection, _hello: messages.Hello) -> None:
        self.refuse(unisono.CsError.VERSION, "Upgrade the member, one release at a time")

    monkeypatch.setattr(connection.Connection, "_on_hello", refuse)
    async with members(tmp_path) as store:
        with pytest.raises(unisono.ClusterError, match=r"docs/how-to/upgrade\.md"):
            async with unisono.connect(store.url) as cluster:
                await cluster.ready()
