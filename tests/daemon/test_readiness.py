"""Readiness is reported without waiting for a log target on the event loop."""

import asyncio
from unittest.mock import Mock

from unisono._daemon.readiness import Readiness
from unisono._os.linux.notify import Notifier


async def test_loop_keeps_running_until_the_log_is_flushed():
    loop, pipe, reported = asyncio.get_running_loop(), Mock(), asyncio.Event()
    pipe.report_status.side_effect = lambda *_: reported.set()
    flush = Mock(side_effect=[False, True])
    readiness = Readiness("daemon", "ready", pipe, Notifier({}), loop, flush=flush)
    ready: asyncio.Future[str] = loop.create_future()
    readiness.watch(ready)
    ready.set_result("serving")
    await reported.wait()
    readiness.close(0)
    pipe.report_status.assert_called_once_with(0, "")
    assert {call.args for call in flush.call_args_list} == {(0,)}
