"""Tests of configuration reloads on real daemons."""

import asyncio
import json
import re
import signal
import threading
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.engine.config.texts import HOST, RESOLVER, conf
from tests.engine.daemon.conftest import LONG_TIMEOUTS, SECONDS_MAX, SHORT, Ring, run_cli
from tests.engine.daemon.test_node_secure import KEY, SecureRing
from tests.rigs.processes.programs import read_until
from unisono._base.config.grammar import ConfigErrors
from unisono._base.crypto import derive
from unisono._base.errors import CsError
from unisono._base.ids import MS, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.config.changes import ConfigurationRead, ReadConfiguration
from unisono.engine.config.load import LoadedConfig, load
from unisono.engine.config.settings import AccessSettings, QuorumSettings, RingSettings, Settings
from unisono.engine.daemon.nodelist_check import retry_unresolved_names
from unisono.engine.driver.config_reloader import ConfigReloader
from unisono.engine.limits import PENDING_RELOADS_MAX
from unisono.engine.services.reload import PENDING

FASTER = replace(
    SHORT,
    token_timeout_ns=100 * MS,
    token_retransmit_ns=23 * MS,
    hold_ns=15 * MS,
    consensus_ns=120 * MS,
)


PROVIDER = QuorumSettings(votequorum=True)


def with_ring(ring: RingSettings) -> Callable[[Settings], Settings]:
    return lambda settings: replace(settings, ring=ring)


def broken(_settings: Settings) -> Settings:
    raise ConfigErrors(["f:3: totem.token: found x"])


async def reloaded(ring: Ring, *numbers: int) -> None:
    """Wait until node 1's reload has ended and the given nodes have applied it."""
    await ring.nodes[1].until(lambda: ring.nodes[1].texts(LogEvent.RELOAD_ENDED) != [])
    for number in numbers:
        node = ring.nodes[number]
        await node.until(lambda node=node: node.texts(LogEvent.SETTING_CHANGED) != [])


async def test_reloaded_token_timeout_takes_effect(ring):
    ring.start(1, 2, 3, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2, 3)
    ring.files = dict.fromkeys((1, 2, 3), with_ring(FASTER))
    ring.nodes[1].on_sighup()
    await reloaded(ring, 1, 2, 3)
    ring.nodes[2].close()
    await ring.until_agreed(1, 3)
    assert "totem.token: 60000 ms -> 100 ms" in ring.nodes[3].texts(LogEvent.SETTING_CHANGED)


async def test_one_invalid_file_aborts_the_reload_on_all_nodes(ring):
    ring.start(1, 2)
    await ring.until_agreed(1, 2)
    ring.files = {1: with_ring(FASTER), 2: broken}
    ring.nodes[1].on_sighup()
    await ring.nodes[1].until(lambda: ring.nodes[1].texts(LogEvent.RELOAD_ENDED) != [])
    assert ring.nodes[1].texts(LogEvent.RELOAD_ENDED) == [
        f"failed; vetoed by node 2; nothing was changed on any node; {PENDING}"
    ]
    assert ring.nodes[2].texts(LogEvent.CONFIGURATION_REFUSED) == ["f:3: totem.token: found x"]
    assert ring.nodes[1].texts(LogEvent.SETTING_CHANGED) == []


async def test_removed_node_answers_the_reload_and_leaves(ring):
    """The timeouts are long, so only a clean leave can shrink the ring in time."""

    def unlisted(_settings: Settings) -> Settings:
        raise ConfigErrors(["no node matches this host"], is_host_unlisted=True)

    def without_node_3(settings: Settings) -> Settings:
        return replace(settings, nodes=tuple(node for node in settings.nodes if node.node_id != 3))

    ring.start(1, 2, 3, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2, 3)
    ring.files = {1: without_node_3, 2: without_node_3, 3: unlisted}
    status, output, _ = await run_cli("admin", "reload", "--instance", str(ring.path(3)))
    assert status == 0
    assert "node 3: removed from the nodelist" in output
    assert await asyncio.wait_for(ring.nodes[3].stopped, SECONDS_MAX) == 0
    await ring.until_agreed(1, 2)


async def test_unresolved_name_is_retried_until_the_settings_have_it(ring):
    resolved = ring.settings(1)
    peer = replace(resolved.nodes[1], names=("", "peer-1"), addresses=("192.0.2.2", ""))
    current = [replace(resolved, nodes=(resolved.nodes[0], peer))]
    lookups: list[str] = []

    def resolve(name: str, _family: int) -> list[str]:
        lookups.append(name)
        if len(lookups) < 3:
            raise OSError("unknown host")
        return ["198.51.100.2"]

    retries = retry_unresolved_names(
        lambda: current[-1], lambda: current.append(resolved), resolve=resolve, interval_seconds=0
    )
    await asyncio.wait_for(retries, SECONDS_MAX)
    assert lookups == ["peer-1"] * 3


async def test_reload_logs_configuration_warnings(ring):
    ring.start(1)
    await ring.until_agreed(1)
    ring.nodes[1]._reloader._load = lambda _written: LoadedConfig(
        ring.settings(1), ["f:9: quorum.two_node: is off"]
    )
    ring.nodes[1].on_sighup()
    await ring.nodes[1].until(lambda: ring.nodes[1].texts(LogEvent.RELOAD_ENDED) != [])
    assert ring.nodes[1].texts(LogEvent.CONFIG_WARNING) == ["f:9: quorum.two_node: is off"]


@pytest.mark.long
async def test_commands_list_the_keys_that_await_a_restart(ring):
    def edited(settings: Settings) -> Settings:
        return replace(settings, ring=replace(LONG_TIMEOUTS, net_mtu_bytes=1400))

    ring.start(1, 2)
    await ring.until_agreed(1, 2)
    ring.files = {1: edited, 2: edited}
    instance, change = ("--instance", str(ring.path(1))), "totem.netmtu: 1500 -> 1400"
    status, output, _ = await run_cli("admin", "reload", *instance)
    assert status == 0
    assert "node 2: changed totem.token: 3000 ms -> 60000 ms" in output
    assert f"node 2: awaits a restart: {change}" in output
    assert ring.nodes[1].texts(LogEvent.RESTART_PENDING) == [change]
    assert f"{change} awaits a restart" in (await run_cli("status", *instance))[1]
    assert json.loads((await run_cli("status", "--json", *instance))[1])["awaiting_restart"] == [
        {"key": "totem.netmtu", "running": "1500", "configured": "1400"}
    ]
    ring.files = dict.fromkeys((1, 2), with_ring(LONG_TIMEOUTS))
    assert "restart" not in (await run_cli("admin", "reload", *instance))[1]
    assert "awaits" not in (await run_cli("status", *instance))[1]


@pytest.mark.long
async def test_commands_name_the_node_that_a_reload_waits_for(ring):
    ring.start(1, 2, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2)
    edited = with_ring(replace(LONG_TIMEOUTS, window_size=70))
    ring.files = {1: edited, 2: broken}
    instance = ("--instance", str(ring.path(1)))
    status, _, errors = await run_cli("admin", "reload", *instance)
    assert (status, "the change is pending" in errors) == (1, True)
    assert re.search("waits for .*2.*: invalid conf", (await run_cli("status", *instance))[1])
    metrics = (await run_cli("metrics", *instance))[1].splitlines()
    assert {"unisono_reload_pending 1.0", 'unisono_reload_waits_for{node="2"} 1.0'} <= {*metrics}
    ring.files[2] = edited
    await reloaded(ring, 1, 2)
    assert "pending" not in (await run_cli("status", *instance))[1]
    assert ring.nodes[2].texts(LogEvent.CONFIGURATION_REFUSED) == ["f:3: totem.token: found x"]


@pytest.mark.long
async def test_reload_command_reports_each_node(ring):
    ring.start(1, 2)
    await ring.until_agreed(1, 2)
    ring.files = {1: with_ring(LONG_TIMEOUTS), 2: with_ring(LONG_TIMEOUTS)}
    status, output, errors = await run_cli("admin", "reload", "--instance", str(ring.path(2)))
    assert (status, errors) == (0, "")
    assert "node 1: changed totem.token: 3000 ms -> 60000 ms" in output
    assert "node 2: changed totem.token: 3000 ms -> 60000 ms" in output
    ring.files = {1: lambda settings: replace(settings, quorum=PROVIDER), 2: broken}
    status, output, errors = await run_cli("admin", "reload", "--instance", str(ring.path(2)))
    assert status == 1
    assert "quorum.provider: no -> yes is refused, because a node without" in output
    assert "stop unisonod on all nodes" in output
    assert "node 2: invalid configuration: f:3: totem.token: found x" in output
    assert (
        errors
        == "unisono admin reload: vetoed by node 1, node 2; nothing was changed on any node\n"
    )
    status, output, _ = await run_cli("admin", "reload", "--json", "--instance", str(ring.path(1)))
    assert status == 1
    assert json.loads(output)["nodes"]["2"]["problems"] == ["f:3: totem.token: found x"]


async def test_reload_applies_new_uidgid_entries(ring):
    ring.start(1)
    await ring.until_agreed(1)
    ring.files = {1: lambda s: replace(s, access=AccessSettings(uids=frozenset((7,))))}
    ring.nodes[1].on_sighup()
    await reloaded(ring, 1)
    assert ring.nodes[1].texts(LogEvent.SETTING_CHANGED) == ["uidgid.uid: (unset) -> 7"]
    assert ring.nodes[1]._settings.access.uids == {7}


async def test_reload_applies_new_log_targets(ring, tmp_path):
    ring.start(1)
    await ring.until_agreed(1)
    file = tmp_path / "new.log"

    def logged(settings: Settings) -> Settings:
        logging = replace(settings.logging, to_logfile=True, logfile=str(file), debug="on")
        return replace(settings, logging=logging)

    ring.files = {1: logged}
    ring.nodes[1].on_sighup()
    await reloaded(ring, 1)
    ring.nodes[1]._log.flush()
    assert "Config reload: done" in file.read_text()


# -- node list changes -----------------------------------------------------------------------------


@asynccontextmanager
async def two_node_ring(ring_class: type[Ring], directory: Path):
    ring = ring_class(directory, 2)
    try:
        ring.start(1, 2)
        await ring.until_agreed(1, 2)
        yield ring
    finally:
        ring.close()


@pytest.mark.parametrize("ring_class", [Ring, SecureRing])
async def test_added_node_joins_after_reload(ring_class, tmp_path):
    async with two_node_ring(ring_class, tmp_path) as ring:
        ring.size = 3  # every node's file now lists three nodes
        ring.start(3)
        await ring.until_agreed(1, 2)
        assert list(ring.nodes[1].status_report()["members"]) == [1, 2]
        ring.nodes[1].on_sighup()
        await reloaded(ring, 1, 2)
        await ring.until_agreed(1, 2, 3)


@pytest.mark.parametrize("ring_class", [Ring, SecureRing])
@pytest.mark.long
async def test_removed_node_is_excluded_after_reload(ring_class, tmp_path):
    async with two_node_ring(ring_class, tmp_path) as ring:
        ring.size = 3
        ring.nodes[1].on_sighup()
        await reloaded(ring, 1, 2)
        ring.start(3)
        await ring.until_agreed(1, 2, 3)
        two = ring.settings(1).nodes[:2]
        ring.files = dict.fromkeys((1, 2), lambda settings: replace(settings, nodes=two))
        ring.nodes[1].on_sighup()
        await ring.until_agreed(1, 2)
        # The transport gives node 3 a moment to leave.
        await ring.until(
            lambda: len(ring.nodes[1].status_report()["transport"].get("peers", [])) <= 1
        )
        ring.nodes[3].close()


def renamed(settings: Settings) -> Settings:
    """Give the same hosts different node IDs, as adding explicit `nodeid` lines would."""
    nodes = tuple(replace(node, node_id=NodeId(node.node_id + 70)) for node in settings.nodes)
    return replace(settings, node_id=NodeId(settings.node_id + 70), nodes=nodes)


@pytest.mark.long
@pytest.mark.parametrize("ring_class", [SecureRing, Ring])
async def test_renumbering_running_nodes_is_refused(ring_class, tmp_path):
    async with two_node_ring(ring_class, tmp_path) as ring:
        ring.files = {1: renamed, 2: renamed}
        before = ring.nodes[1].status_report()["ring"]
        status, output, errors = await run_cli("admin", "reload", "--instance", str(ring.path(1)))
        assert (status, errors) == (
            1,
            "unisono admin reload: vetoed by node 1, node 2; nothing was changed on any node\n",
        )
        assert output.count("is running and would become node 7") == 4
        assert "is refused" not in output
        ring.files = dict.fromkeys(
            (1, 2), with_ring(LONG_TIMEOUTS)
        )  # a reload that both nodes accept
        assert (await run_cli("admin", "reload", "--instance", str(ring.path(1))))[0] == 0
        assert ring.nodes[1].status_report()["ring"] == before


def with_one_link(settings: Settings) -> Settings:
    """Remove every ring1_addr from the settings."""
    nodes = tuple(replace(node, addresses=node.addresses[:1]) for node in settings.nodes)
    secure = settings.transport.secure
    assert secure is not None
    secure = replace(secure, links=secure.links[:1])
    return replace(settings, nodes=nodes, transport=replace(settings.transport, secure=secure))


@pytest.mark.long
async def test_removing_and_adding_a_link_keeps_the_ring(tmp_path):
    async with two_node_ring(SecureRing, tmp_path) as ring:
        before = ring.nodes[1].status_report()["ring"]
        for reloads, edit in enumerate((with_one_link, with_ring(LONG_TIMEOUTS)), 1):
            ring.files = dict.fromkeys((1, 2), edit)
            ring.nodes[1].on_sighup()  # the second reload shows that the ring still works
            node = ring.nodes[1]
            await node.until(
                lambda node=node, reloads=reloads: len(node.texts(LogEvent.RELOAD_ENDED)) == reloads
            )
        assert {node.status_report()["ring"] for node in ring.nodes.values()} == {before}
        assert node.texts(LogEvent.RELOAD_ENDED) == ["done", "done"]
        for each in ring.nodes.values():
            await ring.until(lambda each=each: links_up(each) == [0, 1])


def links_up(node) -> list[int]:
    (peer,) = node.status_report()["transport"]["peers"]
    return [link["link"] for link in peer["links"] if link["up"]]


NEW_KEY = bytes(range(1, 200))


def replace_key(ring: SecureRing, key: bytes, *numbers: int) -> None:
    for number in numbers:
        (ring.path(number) / "authkey").unlink()
        ring.write_key(number, key)


async def reload_errors(ring: Ring) -> str:
    status, _, errors = await run_cli("corosync", "cfgtool", "-R", "--instance", str(ring.path(1)))
    assert status == (CsError.INVALID_PARAM if errors else 0)
    return errors


@pytest.mark.parametrize("other_key", [KEY, NEW_KEY[::-1]], ids=["old", "third"])
async def test_ust_key_that_differs_between_nodes_is_refused(other_key, tmp_path):
    async with two_node_ring(SecureRing, tmp_path) as ring:
        replace_key(ring, other_key, 1)
        replace_key(ring, NEW_KEY, 2)
        assert "key would differ from the rest of the cluster" in await reload_errors(ring)
        assert not any(node.texts(LogEvent.KEY_USED) for node in ring.nodes.values())


async def test_reload_replaces_ust_key(tmp_path):
    """These are the steps of `pcs cluster authkey corosync`. The old key is removed for good."""
    async with two_node_ring(SecureRing, tmp_path) as ring:
        before = ring.nodes[1].status_report()["ring"]
        replace_key(ring, NEW_KEY, 1, 2)
        assert await reload_errors(ring) == ""

        def keys_in_use(number: int) -> set[str]:
            transport = ring.nodes[number].status_report()["transport"]
            assert not transport["key_previous"]
            return {transport["key"], transport["peers"][0]["key"]}

        new = {derive(NEW_KEY, ring.settings(1).cluster_name).fingerprint}
        await ring.until(lambda: keys_in_use(1) == keys_in_use(2) == new)
        assert await reload_errors(ring) == ""
        assert ring.nodes[1].status_report()["ring"] == before

        ring.nodes[2].close()
        ring.start(2)
        await ring.until(lambda: ring.nodes[2].status_report()["members"] == [1, 2])
        replace_key(ring, KEY, 1, 2)
        assert "write a key that was never used" in await reload_errors(ring)


# -- reloader --------------------------------------------------------------------------------------


class GatedReloader:
    """A `ConfigReloader` whose load blocks until the test opens `gate`."""

    def __init__(self, settings: Settings, timeout_seconds: float) -> None:
        self.settings = settings
        self.gate = threading.Event()
        self.reads = 0
        self.results: list[ConfigurationRead] = []
        self.has_result = asyncio.Event()
        self.reloader = ConfigReloader(
            self.load,
            lambda: settings,
            self.on_result,
            loop=asyncio.get_running_loop(),
            timeout_seconds=timeout_seconds,
        )

    def load(self, _written) -> LoadedConfig:
        self.reads += 1
        assert self.gate.wait(SECONDS_MAX)
        return LoadedConfig(self.settings, [])

    def on_result(self, outcome: ConfigurationRead) -> None:
        self.results.append(outcome)
        self.has_result.set()

    async def until(self, count: int) -> None:
        async with asyncio.timeout(SECONDS_MAX):
            while len(self.results) < count:
                self.has_result.clear()
                await self.has_result.wait()


async def test_requests_during_a_reload_share_the_next_one(ring):
    reader = GatedReloader(ring.settings(1), SECONDS_MAX)
    for ticket in (1, 2, 3):
        reader.reloader.read(ReadConfiguration(ticket))
    reader.gate.set()
    await reader.until(3)
    assert reader.reads == 2
    assert [outcome.ticket for outcome in reader.results] == [1, 2, 3]
    assert all(outcome.changes is not None for outcome in reader.results)
    reader.reloader.close()


async def test_read_lists_the_keys_that_this_release_lacks():
    text = conf("added: 1").replace("nodeid: 1", "added: 2\nnodeid: 1")
    reader = GatedReloader(load(text, "f", (), RESOLVER, HOST).settings, SECONDS_MAX)
    reader.gate.set()
    reader.reloader.read(ReadConfiguration(1))
    await reader.until(1)
    assert reader.results[0].unknown == ("nodelist.node.added", "totem.added")
    reader.reloader.close()


async def test_excess_reload_requests_are_rejected_immediately(ring):
    reader = GatedReloader(ring.settings(1), SECONDS_MAX)
    for ticket in range(PENDING_RELOADS_MAX + 3):
        reader.reloader.read(ReadConfiguration(ticket))
    assert [outcome.problems for outcome in reader.results] == [
        (f"too many pending reloads (maximum {PENDING_RELOADS_MAX})",)
    ] * 2
    reader.gate.set()
    await reader.until(PENDING_RELOADS_MAX + 3)
    assert reader.reads == 2
    reader.reloader.close()


async def test_blocked_reload_times_out_without_a_second_thread(ring):
    reader = GatedReloader(ring.settings(1), 0.005)
    reader.reloader.read(ReadConfiguration(1))
    await reader.until(1)
    assert reader.results[0].problems == ("reading the configuration timed out after 0.005 s",)
    reader.reloader.read(ReadConfiguration(2))
    await reader.until(2)
    reader.gate.set()
    async with asyncio.timeout(SECONDS_MAX):
        while reader.reloader._thread is not None:
            await asyncio.sleep(0)
    assert reader.reads == 1
    reader.reloader._timeout_seconds = SECONDS_MAX
    reader.reloader.read(ReadConfiguration(3))
    await reader.until(3)
    assert reader.results[2].changes is not None
    reader.reloader.close()


async def test_repeated_reads_log_the_warnings_of_a_late_file_once(ring):
    reader, logged = GatedReloader(ring.settings(1), SECONDS_MAX), []
    files = iter([["old"], ["old"], ["old", "late"], ["old", "late"]])
    reader.reloader = ConfigReloader(
        lambda _request: LoadedConfig(reader.settings, next(files)),
        lambda: reader.settings,
        reader.on_result,
        warn=logged.append,
        loop=asyncio.get_running_loop(),
    )
    for ticket in (1, 2, 3, 4):
        reader.reloader.read(ReadConfiguration(ticket, is_repeated=ticket > 1))
        await reader.until(ticket)
    assert logged == ["old", "late"]
    reader.reloader.close()


async def test_unexpected_load_exception_is_reported(ring):
    reader = GatedReloader(ring.settings(1), SECONDS_MAX)
    reader.reloader = ConfigReloader(
        lambda _written: json.loads("{"),
        lambda: reader.settings,
        reader.on_result,
        loop=asyncio.get_running_loop(),
    )
    reader.reloader.read(ReadConfiguration(1))
    await reader.until(1)
    assert "JSONDecodeError" in reader.results[0].problems[0]
    reader.reloader.close()


# -- SIGHUP ----------------------------------------------------------------------------------------


def test_sighup_reopens_logs_and_reloads_the_configuration(host):
    log = host.config.parent / "log"
    logging = f"logging {{\n    to_stderr: yes\n    to_logfile: yes\n    logfile: {log}\n}}\n"
    text = host.config.read_text() + logging
    host.config.write_text(text)
    process = host.start()
    log.rename(log.with_suffix(".1"))
    host.config.write_text(text.replace("token: 1000", "token: 2000"))
    process.send_signal(signal.SIGHUP)
    read_until(process.stderr, "totem.token: 1000 ms -> 2000 ms")
    read_until(process.stderr, "Config reload: done")
    host.config.write_text(text.replace("token: 1000", "token: never"))
    process.send_signal(signal.SIGHUP)
    read_until(process.stderr, "Unable to reload the configuration")
    read_until(process.stderr, "Config reload: failed")
    process.terminate()
    assert process.wait(SECONDS_MAX) == 0
    assert "Config reload: done" in log.read_text()
    assert "Config reload: done" not in log.with_suffix(".1").read_text()
