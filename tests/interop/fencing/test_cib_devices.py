"""Tests the query for Pacemaker's fence devices with the real cibadmin, on a file."""

from pathlib import Path

import pytest

from tests.interop.requirements import skip_without
from unisono.replication.takeover import sources

CIB = """<cib validate-with="pacemaker-3.0" admin_epoch="0" epoch="1" num_updates="0">
<configuration><crm_config/><nodes/><resources>{}</resources><constraints/>
<rsc_defaults>{}</rsc_defaults></configuration><status/></cib>"""
RESOURCES = """
<template id="azure" class="stonith" type="fence_azure_arm">{password}</template>
<template id="dummy" class="ocf" provider="pacemaker" type="Dummy"/>
<primitive id="powers" template="azure"/>
<primitive id="isolates" template="azure">{network}</primitive>
<primitive id="service" template="dummy">{action}</primitive>
<group id="group"><primitive id="stated" class="stonith" type="fence_own">{word}</primitive></group>
<primitive id="bmc" class="stonith" type="fence_ipmilan"/>
<primitive id="unknown" class="stonith" type="fence_own"/>"""


def attributes(kind: str, key: str, name: str, value: str) -> str:
    pair = f'<nvpair id="{key}-pair" name="{name}" value="{value}"/>'
    return f'<{kind}_attributes id="{key}">{pair}</{kind}_attributes>'


async def test_each_device_is_judged_with_its_own_parameters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_without("cibadmin")
    resources = RESOURCES.format(
        password=attributes("instance", "a", "password", "secret"),
        network=attributes("instance", "b", "network-fencing", "1"),
        action=attributes("instance", "c", "action", "other"),
        word=attributes("meta", "d", "cuts_power", "true"),
    )
    defaults = attributes("meta", "e", "cuts_power", "true")
    (tmp_path / "cib.xml").write_text(CIB.format(resources, defaults))
    monkeypatch.setenv("CIB_file", str(tmp_path / "cib.xml"))
    cib = await sources._query_cib()
    assert [flaw.split()[2] for flaw in sources._find_flaws(cib, "two")] == ["isolates", "unknown"]
    assert "password" not in {each.get("name") for each in cib.iter("nvpair")}
