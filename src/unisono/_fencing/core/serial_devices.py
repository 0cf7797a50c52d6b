"""Serial devices: which sockets of a machine are meant for requests, by its libvirt description.

Corosync:    fence-agents agents/virt/server/virt-serial.c, domain_info.c.
"""

from collections.abc import Iterator
from typing import Final
from xml.etree import ElementTree as Xml

_TAGS: Final = {"serial": "serial", "vmchannel": "channel"}
_GUEST_AGENT: Final = "org.qemu.guest_agent."
"""Channels that belong to libvirt: it could not talk to the guest any more."""


def find_name(description: str) -> str:
    """What the machine is called; empty if the description does not say."""
    try:
        return Xml.fromstring(description).findtext("./name", "")
    except Xml.ParseError:
        return ""


def find_devices(description: str, mode: str, directory: str) -> Iterator[str]:
    """Paths of the sockets that the hypervisor listens on; `directory` empty: any."""
    try:
        root = Xml.fromstring(description)
    except Xml.ParseError:
        return
    for device in root.iterfind(f"./devices/{_TAGS[mode]}[@type='unix']"):
        source = device.find("source")
        path = "" if source is None else source.get("path", "")
        if source is None or source.get("mode") != "bind" or not path:
            continue
        if (target := device.find("target")) is not None:
            if target.get("name", "").startswith(_GUEST_AGENT):
                continue
        if not directory or path.rpartition("/")[0] == directory.rstrip("/"):
            yield path
