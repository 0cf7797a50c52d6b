"""Tests for the sources of host fencing, and for the loop that reads and tests them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from unisono._base.errors import ConfigError
from unisono._base.ids import SECOND
from unisono._os import wall_clock
from unisono.replication.takeover import sources
from unisono.replication.takeover.evidence import Evidence, Reading
from unisono.replication.takeover.sources import (
    Command,
    FenceAgents,
    Ledgers,
    NotInUse,
    Pacemaker,
    Source,
    SourceWatch,
    WatchedHost,
    make_sources,
    read_fence_agents,
)

HOST = WatchedHost(2, "host2", is_present=True)
HISTORY = """\
<pacemaker-result api-version="2.25"><list name="fencing history" count="6">
  <fence_event action="reboot" target="two" client="a.1" origin="one" status="success"
    delegate="one" completed="2026-12-23 13:27:23Z"/>
  <fence_event action="off" target="two" client="a.1" origin="one" status="success"/>
  <fence_event action="reboot" target="two" client="b.2" origin="one" status="failed"/>
  <fence_event action="on" target="two" client="c.3" origin="one" status="success"/>
  <fence_event action="reboot" target="two" client="d.4" origin="one" status="pending"/>
  <fence_event action="reboot" target="one" client="e.5" origin="two" status="success"/>
</list></pacemaker-result>"""
CIB = """<xpath-query><cib epoch="1"/><node id="1" uname="one"/><node id="2" uname="two"/>
<node_state id="2" uname="two" expected="member"/>{}</xpath-query>"""
LEVEL = '<fencing-level index="1" target="{}"/>'
OFF = "echo 'Status: OFF'; exit 2"


def device(agent: str, **parameters: str) -> str:
    pairs = (f'<nvpair name="{name}" value="{value}"/>' for name, value in parameters.items())
    return f'<primitive id="a" type="{agent}"/>{"".join(pairs)}'


def program(directory: Path, text: str) -> Path:
    (file := directory / "program").touch(0o700)
    file.write_text(f"#!/bin/sh\ncd {directory}\n{text}\n")
    return file


# -- Pacemaker -------------------------------------------------------------------------------------


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Replace Pacemaker's tools by a program that prints the file named like its first option."""
    (tmp_path / "--history").write_text(HISTORY)
    (tmp_path / "--query").write_text(CIB.format(""))
    (tmp_path / "--list").write_text('<list><item name="device">bmc</item></list>')
    (tmp_path / "--list-registered").write_text("<list/>")
    file = program(
        tmp_path, '[ "$1" != --history ] || [ "$3" = --verbose ] && cat ./$1 || exit 102'
    )
    for name in ("STONITH_ADMIN", "CIBADMIN"):
        monkeypatch.setattr(sources, name, str(file))
    return tmp_path


async def test_history_of_a_node_is_found_by_its_id(tools: Path) -> None:
    (source,) = make_sources(None, "")[:1]
    assert await source.read(HOST) == Reading({"a.1@one": 2}, {"d.4@one"}, is_member=True)
    with pytest.raises(OSError, match="no node with the ID 7"):
        await source.read(WatchedHost(7, "two"))


async def test_history_is_as_old_as_its_last_fencing_of_the_host(tools: Path) -> None:
    wall_clock.clock.set(lambda: 1798032445 * SECOND)
    dated = HISTORY.replace('"success"/>', '"success" completed="2026-12-23 13:00:00 +01:00"/>')
    (tools / "--history").write_text(dated)
    assert (await Pacemaker(is_system_ring=True).read(HOST)).age_ns == 2 * SECOND


async def test_host_of_a_separate_ring_is_found_only_by_a_listed_name(tools: Path) -> None:
    (tools / "--query").write_text(CIB.format('<node id="3" uname="node2"/>'))
    (source,) = make_sources(tools, "")
    assert (await source.read(WatchedHost(1, "two"))).fencings == {"a.1@one": 2}
    for host in (HOST, WatchedHost(2)):
        with pytest.raises(OSError, match="separate ring"):
            await source.read(host)


@pytest.mark.parametrize(
    ("elements", "problem", "counts"),
    [
        ('<primitive id="a" type="fence_ipmilan"/>', "", True),
        ('<nvpair name="stonith-enabled" value="Yes"/>', "", True),
        (LEVEL.format("two") + 2 * LEVEL.format("one"), "", True),
        ('<nvpair name="stonith-enabled" value="off"/>', "fencing is disabled", True),
        ('<nvpair name="maintenance-mode" value="TRUE"/>', "maintenance mode", True),
        ('<nvpair name="maintenance" value="1"/>', "maintenance mode", True),
        ('<primitive id="a"/><fencing-level devices="a,watchdog"/>', "", True),
        ('<primitive id="a"/><fencing-level devices="a,b"/>', "missing device b", True),
        ('<template id="a" type="fence_scsi"/>', "by a may leave the host running", False),
        (device("fence_ipmilan", provides="unfencing"), "by a may leave", False),
        (device("fence_switch_port"), "if fence_switch_port cuts the power", False),
        (device("fence_switch_port", cuts_power="true"), "", True),
        (device("fence_ipmilan", cuts_power="false"), "by a may leave", False),
        (device("fence_compute"), "by a may leave", False),
        (device("fence_sbd"), "", True),
        (device("fence_azure_arm"), "", True),
        (device("fence_azure_arm", network_fencing="0"), "with network_fencing", False),
        (device("fence_ipmilan", pcmk_reboot_action="off"), "", True),
        (device("fence_ipmilan", pcmk_reboot_action="diag"), "with pcmk_reboot_action", False),
        (2 * LEVEL.format("two"), "level 1 has duplicate", False),
        (2 * '<fencing-level index="2" target-pattern="t.*"/>', "level 2 has duplicate", False),
    ],
)
async def test_configuration_decides_whether_pacemaker_passes_and_counts(
    tools: Path, elements: str, problem: str, counts: bool
) -> None:
    (tools / "--query").write_text(CIB.format(elements))
    reading = await Pacemaker(is_system_ring=True).read(HOST)
    assert problem in reading.problem and bool(problem) == bool(reading.problem)
    assert reading.proves_power_loss == counts


@pytest.mark.parametrize("name", ["a", "a:0", "watchdog", "stray"])
async def test_device_that_is_registered_outside_the_cib_is_unknown(tools: Path, name: str) -> None:
    (tools / "--query").write_text(CIB.format(device("fence_ipmilan")))
    (tools / "--list-registered").write_text(f'<list><item name="device">{name}</item></list>')
    reading = await Pacemaker(is_system_ring=True).read(HOST)
    assert reading.proves_power_loss == (name != "stray")
    assert ("by stray may leave" in reading.problem) == (name == "stray")


async def test_removed_device_is_noticed_although_the_fencer_lags(tools: Path) -> None:
    source = Pacemaker(is_system_ring=True)
    for epoch in "112":
        (tools / "--query").write_text(CIB.format("").replace('epoch="1"', f'epoch="{epoch}"'))
        assert not (await source.read(HOST)).problem
    (tools / "--list").write_text("<list/>")
    assert "no fence device" in (await source.read(HOST)).problem


async def test_host_that_has_left_pacemaker_would_not_be_fenced(tools: Path) -> None:
    (tools / "--query").write_text(CIB.format("").replace("member", "down"))
    assert "has not joined" in (await Pacemaker(is_system_ring=True).read(HOST)).problem


@pytest.mark.parametrize("option", ["--history", "--query"])
async def test_pacemaker_confirms_nothing_without_history_and_cib(tools: Path, option: str) -> None:
    (tools / option).write_text(HISTORY[:400])
    with pytest.raises(OSError, match="cannot parse the output"):
        await Pacemaker(is_system_ring=True).read(HOST)
    (tools / option).unlink()
    with pytest.raises(NotInUse):
        await Pacemaker(is_system_ring=True).read(HOST)


# -- A command -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ('[ "$1 $2" = "host2 2" ] && echo 1798032444.5',
            Reading({"1798032444.5": 1}, age_ns=SECOND // 2)),
        ("echo 2026-12-23T13:27:24Z", Reading({"1798032444.0": 1}, age_ns=SECOND)),
        ("echo 1e300", Reading({"1e+300": 1})), ("true", Reading()),
        ("echo yesterday", "invalid output 'yesterday'"),
        ("echo inf", "invalid output 'inf'"),
        ("echo 2026-12-23T13:27:24", "invalid output '2026-12-23T13:27:24'"),
        ("echo no rights >&2; exit 3", "exit status 3: no rights"), ("exit 1", "no error output"),
        ("while :; do echo 12345678901234567890; done", "output exceeds 1000 bytes"),
        ("exec sleep 100", "timed out after 0.001 s"),
    ],
)  # fmt: skip
async def test_confirm_command_returns_its_fencing_or_raises(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, found: Reading | str
) -> None:
    wall_clock.clock.set(lambda: 1798032445 * SECOND)
    monkeypatch.setattr(sources, "FENCING_SOURCE_BYTES_MAX", 1000)
    timeout = 0.001 if "sleep" in script else 60
    monkeypatch.setattr(sources, "FENCING_SOURCE_SECONDS_MAX", timeout)
    command = Command(f"'{program(tmp_path, script)}'")
    if isinstance(found, str):
        with pytest.raises(OSError, match=found):
            await command.read(HOST)
    else:
        assert await command.read(HOST) == found


@pytest.mark.long
async def test_pipes_are_closed_if_the_output_never_ends(tmp_path: Path) -> None:
    """The writer has left the command's process group, so only a closed pipe stops it."""
    with pytest.raises(OSError, match="output exceeds"):
        await Command(f"'{program(tmp_path, 'setsid yes; exit')}'").read(HOST)


# -- Fence agents ----------------------------------------------------------------------------------


def write_agents(directory: Path, text: str) -> Path:
    (path := directory / "fence-agents").touch(0o600)
    path.write_text(text)
    return path


def make_source(directory: Path, script: str) -> FenceAgents:
    agent = program(directory, script)
    text = f"# BMCs\n[2]\nagent = {agent}\npassword=hu#nter=2\ncuts_power=yes"
    return FenceAgents(write_agents(directory, text))


async def test_agent_gets_secrets_on_stdin(tmp_path: Path) -> None:
    make_source(tmp_path, f"{{ echo $#; cat; }} >input; {OFF}")
    (source,) = make_sources(tmp_path, "", pacemaker=False)
    assert await source.read(HOST) == Reading(is_off=True)
    assert (tmp_path / "input").read_text() == "0\npassword=hu#nter=2\naction=status\n"
    assert await make_source(tmp_path, "echo Status: ON").read(HOST) == Reading()
    with pytest.raises(OSError, match=r"no section \[node3\]"):
        await source.read(WatchedHost(3))


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("syntax error (", "exit status 2"),
        ("echo 'Status: OFF'; exit 1", "exit status 1"),
        ("grep password >&2; exit 1", r"password=\*\*\*$"),
    ],
)
async def test_failed_agent_confirms_nothing(tmp_path: Path, script: str, error: str) -> None:
    with pytest.raises(OSError, match=error):
        await make_source(tmp_path, script).read(HOST)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "is empty"),
        ("password=hunter", r":1: expected \[host\]$"),
        ("[a]\npassword hunter", r":2: expected name=value or \[host\]$"),
        ("[a]\n[a]", "duplicate section"),
        ("[a]\nplug=1\nplug=2", "duplicate parameter"),
        ("[a]\naction=off", "not allowed"),
        ("[a]\nmissing-as-off=false", "not allowed"),
        ("[a]\nplug=1", "needs a line"),
        ("[a]\nagent=fence_missing\ncuts_power=yes", "not installed"),
    ],
)
def test_invalid_agents_file_is_rejected(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        read_fence_agents(write_agents(tmp_path, text))


def test_agents_file_must_be_private(tmp_path: Path) -> None:
    (path := write_agents(tmp_path, "[a]\nagent=true")).chmod(0o644)
    with pytest.raises(ConfigError, match="accessible to other users"):
        read_fence_agents(path)


@pytest.mark.parametrize(
    "agent",
    [
        "fence_scsi",
        "/usr/sbin/fence_ifmib",
        "fence_sbd",
        "fence_compute",
        "fence_aws_vpc_net",
        "fence_switch_port",
        "fence_azure_arm\nnetwork-fencing=1",
        "fence_ipmilan\ncuts_power=no",
    ],
)
def test_agent_that_does_not_report_power_is_refused(tmp_path: Path, agent: str) -> None:
    with pytest.raises(ConfigError, match="as off while it runs"):
        read_fence_agents(write_agents(tmp_path, f"[host2]\nagent={agent}"))


def test_known_agent_needs_no_statement(tmp_path: Path) -> None:
    agent = program(tmp_path, OFF).rename(tmp_path / "fence_azure_arm")
    assert read_fence_agents(write_agents(tmp_path, f"[host2]\nagent={agent}"))


# -- The loop --------------------------------------------------------------------------------------


@asynccontextmanager
async def watching(
    source: Source, hosts: list[WatchedHost], ledgers: Ledgers
) -> AsyncIterator[SourceWatch]:
    source.interval_seconds = 0
    watch = SourceWatch([source], ledgers, lambda _: None)
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(watch.run(lambda: hosts, AsyncMock()))
        yield watch
        task.cancel()


async def wait_until(is_met: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not is_met():
            await asyncio.sleep(0.001)


@pytest.mark.parametrize(
    ("script", "error"), [("exit 1", "status 1"), (OFF, "running host as off")]
)
async def test_broken_source_is_reported_until_it_is_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, error: str
) -> None:
    monkeypatch.setattr(sources, "TICK_SECONDS", 0.001)
    source = make_source(tmp_path, f"[ -e repaired ] && exit; {script}")
    async with watching(source, [HOST], {}) as watch:
        await wait_until(lambda: watch.problems)
        assert error in watch.problems[source.name, 2]
        (tmp_path / "repaired").touch()
        await wait_until(lambda: not watch.problems[source.name, 2])


@pytest.mark.parametrize("while_present", [1, 2])
async def test_agent_that_keeps_calling_a_running_host_off_confirms_nothing(
    while_present: int,
) -> None:
    source = AsyncMock(**{"read.return_value": Reading(is_off=True)})
    ledgers: Ledgers = {}
    watch = SourceWatch([source], ledgers, lambda _: None)
    for _ in range(while_present):
        await watch._read(source, HOST)
    ledgers.clear()
    await watch._read(source, HOST._replace(is_present=False, is_lost=True))
    assert (ledgers[2][source.name].evidence == Evidence()) == (while_present == 2)
