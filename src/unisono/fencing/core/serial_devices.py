"""Finds the serial ports and channels that carry fencing requests in libvirt domain XML.

Corresponds to virt-serial.c and domain_info.c in fence-agents' agents/virt/server.
"""

from collections.abc import Iterator
from typing import Final
from xml.etree import ElementTree as Xml

_TAGS: Final = {"serial": "serial", "vmchannel": "channel"}
_GUEST_AGENT: Final = "org.qemu.guest_agent."
"""Name prefix of guest agent channels. Connecting to one would cut libvirt off from the guest."""


def find_name(description: str) -> str:
    """Return the VM name from domain XML, or "" if it is missing or the XML is invalid."""
    try:
        return Xml.fromstring(description).findtext("./name", "")
    except Xml.ParseError:
        return ""


def find_devices(description: str, mode: str, directory: str) -> Iterator[str]:
    """Yield the paths of the VM's listening device sockets, restricted to `directory` if given."""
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
