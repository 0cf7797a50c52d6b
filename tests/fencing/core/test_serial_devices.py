"""Which sockets of a machine take requests, by its description."""

import pytest

from unisono._fencing.core.serial_devices import find_devices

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


@pytest.mark.parametrize(
    ("mode", "directory", "found"),
    [
        ("serial", "", ["/run/ports/a"]),
        ("serial", "/run/agents", []),
        ("vmchannel", "", ["/run/ports/c", "/run/agents/e"]),  # the guest agent's is libvirt's
        ("vmchannel", "/run/ports/", ["/run/ports/c"]),
    ],
)
def test_devices_when_described_then_those_that_are_meant_for_requests(
    mode: str, directory: str, found: list[str]
) -> None:
    assert list(find_devices(DESCRIPTION, mode, directory)) == found


def test_devices_when_the_description_is_none_then_none() -> None:
    assert list(find_devices("<domain", "serial", "")) == []
