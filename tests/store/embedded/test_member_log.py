"""The ring's messages, as a member without a daemon logs them."""

import logging
import re

import pytest

from unisono._base.log_events import Log, LogEvent
from unisono.store.embedded.member_log import TEMPLATES, MemberLog


def test_members_are_called_by_name(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "unisono")
    log = MemberLog("shop")
    log.peers = {752693491: "three:7000", 90210555: "two:7000", 1: "local"}
    log.on_log(Log(LogEvent.NODE_EXCLUDED, 752693491, 0, "1 pause"))
    assert caplog.messages == ["shop: Excluding member three:7000 from the ring (cause: 1 pause)"]
    for event in TEMPLATES:
        log.on_log(Log(event, 752693491, 90210555, "nodes 90210555, 752693491"))
    assert "Members three:7000 and two:7000 cannot reach each other" in caplog.text
    assert not re.search("752693491|90210555", caplog.text)
