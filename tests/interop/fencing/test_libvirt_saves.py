"""Tests of the libvirt driver's record of saved domains, against libvirt's in-process driver."""

import asyncio
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from unisono.fencing.daemon.hypervisors import libvirt_calls, libvirt_hypervisor
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import LibvirtHypervisor

DOMAIN = "<domain type='test'><name>{}</name><memory>16</memory><os><type>hvm</type></os></domain>"


async def test_saved_domain_that_is_undefined_during_a_scan_stays_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is missing from the list of domains without a managed image, although it has none."""
    libvirt = pytest.importorskip(
        "libvirt", reason="make setup, as root; not installed: libvirt-python"
    )
    monkeypatch.setattr(libvirt_hypervisor, "load_libvirt", lambda: libvirt)  # no event thread
    hypervisor, name = LibvirtHypervisor("test:///default", print), uuid4().hex
    changed, read_states = asyncio.Event(), libvirt_calls._read_states
    hypervisor.watch(changed.set)
    await changed.wait()
    domain = libvirt.open("test:///default").defineXML(DOMAIN.format(name))

    def read_and_undefine(*arguments: Any) -> object:
        monkeypatch.setattr(libvirt_calls, "_read_states", read_states)
        states = read_states(*arguments)
        domain.undefine()
        return states

    monkeypatch.setattr(libvirt_calls, "_read_states", read_and_undefine)
    domain.create()
    domain.save(str(tmp_path / "image"))
    saved = libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_SAVED
    hypervisor.on_event(name, domain.UUIDString(), *saved)
    assert hypervisor._rescan is not None
    await hypervisor._rescan
    inventory = await hypervisor.inventory()
    await hypervisor.close()
    assert inventory.saved == {domain.UUIDString()}
