"""The blackbox of a node whose power is cut as soon as its peer could fence it."""

import json
from typing import Final

import pytest

from tests.rigs.guests.marks import MARKS
from tests.rigs.guests.qemu import Guest, GuestPair
from tests.servers.guests import cluster

pytestmark = MARKS

NO_WRITEBACK: Final = """
    mount -o remount,commit=3600 /
    sysctl -q vm.dirty_writeback_centisecs=0
    sync"""
"""After this, only what is synced reaches the disk."""


def wait_for_log(lab: GuestPair, guest: Guest, text: str, offset: int = 0) -> None:
    lab.wait_until(
        f"{guest.name} logs {text}", lambda: text.encode() in guest.journal.read_bytes()[offset:]
    )


@pytest.mark.parametrize("daemon", ["unisono"])
def test_doctor_shows_last_minute_after_power_cut(lab: GuestPair) -> None:
    one, two = lab.guests
    lab.power_on(one, two)
    script = cluster.corosync_conf({"one": 1, "two": 2}, token_ms=5_000)
    for guest in lab.guests:
        guest.run(f"{script}systemctl start --no-block corosync")
    wait_for_log(lab, one, "Members[2]")
    one.run(NO_WRITEBACK)

    offset = two.journal.stat().st_size
    one.qmp("set_link", name="link", up=False)
    wait_for_log(lab, two, "left: 1", offset)
    one.close()  # QEMU exits, and the guest's page cache is lost
    two.close()

    lab.power_on(one)
    report = json.loads(one.run("unisono doctor --json || true"))
    assert report["daemons"]["unisonod"]["state"] == "not running"
    assert report.get("last_minutes"), one.run("ls -lR /var/lib/corosync")
    [minute] = report["last_minutes"]
    assert (minute["this_boot"], minute["stopped"]) == (False, False)
    texts = [moment["text"] for moment in minute["events"]]
    after_joining = texts[texts.index("Members[2]: 1 2") :]
    assert any("forming new configuration" in text for text in after_joining), texts
    assert "forming new configuration" in one.run(f"qb-blackbox {minute['file']} || true")

    output = one.run("systemctl start corosync; unisono doctor || true")
    lab.note(output)
    assert "The last minute that unisonod saved before this host went down" in output
    assert all(text in output for text in texts)
