"""Tests for finding fencing sockets in libvirt domain XML."""

from tests.support.cases import in_one_test
from unisono.fencing.core.serial import find_devices, find_name

DESCRIPTION = """<domain><devices>
  <serial type='unix'><source mode='bind' path='/run/ports/a'/></serial>
  <serial type='unix'><source mode='connect' path='/run/ports/b'/></serial>
  <serial type='pty'/>
  <channel type='unix'><source mode='bind' path='/run/ports/c'/>
    <target type='guestfwd' address='10.0.2.179' port='1229'/></channel>
  <channel type='unix'><source mode='bind' path='/run/agents/d'/>
    <target type='virtio' name='org.qemu.guest_agent.0'/></channel>
  <channel type='unix'><source mode='bind' path='/run/agents/e'/>
    <target type='virtio' name='fence.0'/></channel>
</devices></domain>"""


@in_one_test(
    ("mode", "directory", "found"),
    [
        ("serial", "", ["/run/ports/a"]),
        ("serial", "/run/agents", []),
        ("vmchannel", "", ["/run/ports/c", "/run/agents/e"]),  # not the guest agent
        ("vmchannel", "/run/ports/", ["/run/ports/c"]),
    ],
)
def test_devices_are_filtered_by_mode_and_directory(
    mode: str, directory: str, found: list[str]
) -> None:
    assert list(find_devices(DESCRIPTION, mode, directory)) == found


def test_invalid_xml_has_no_devices() -> None:
    assert list(find_devices("<domain", "serial", "")) == []


def test_invalid_xml_has_no_name() -> None:
    assert find_name("<domain><name>web</name></domain>") == "web"
    assert find_name("<domain><name>web</name>") == ""
