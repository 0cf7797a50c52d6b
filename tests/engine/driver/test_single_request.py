"""Tests of how the driver hands a client's single request to the core."""

import asyncio
from unittest.mock import Mock

import pytest

from unisono._base.ids import SECOND, ClientId
from unisono.engine.driver.driver import NodeDriver
from unisono.engine.ipc_interface import ClientRequest

WAYS = ["relay", "submit_run", "submit"]
"""From the cheapest to the dearest."""


@pytest.mark.parametrize("accepted_by", WAYS)
async def test_single_request_takes_the_cheapest_way_that_accepts_it(accepted_by: str) -> None:
    core, failures = Mock(drain=lambda _: [], deadline=lambda: None), Mock()
    for way in WAYS:
        getattr(core, way).return_value = way == accepted_by
    driver = NodeDriver(
        core,
        Mock(),
        on_log=Mock(),
        on_failure=failures,
        clock=lambda: SECOND,
        loop=asyncio.get_running_loop(),
    )
    driver.submit_client_event(ClientRequest(ClientId(1), memoryview(b"message")))
    driver.stop()
    assert [call[0] for call in core.method_calls] == WAYS[: WAYS.index(accepted_by) + 1]
    failures.assert_not_called()
