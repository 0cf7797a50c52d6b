"""Tests for the individual scenario commands."""

import pytest

from tests.simulation.datagram_crafting import alter
from tests.simulation.script import COMMANDS, Script, ScriptError
from unisono._base.ids import NO_RING
from unisono.engine.totem import wire


@pytest.fixture
def script() -> Script:
    script = Script()
    script.run(["nodes 1 2 3 formed"])
    return script


def services(*more: str) -> Script:
    script = Script()
    script.run(["nodes 1 2 3 services formed", *more])
    return script


def test_every_command_documents_its_usage() -> None:
    assert all(f"Usage: `{name}" in (handler.__doc__ or "") for name, handler in COMMANDS.items())


def test_second_nodes_command_resets_state(script: Script) -> None:
    script.run(["send 1 agreed old", "settle"])
    assert script.run(["nodes 1 2 formed", "order", "together"]) == (
        "1,2: 0 messages\n1,2: together"
    )


def test_until_stops_in_requested_state(script: Script) -> None:
    script.run(["kill 3", "until 2 recovery"])
    assert script.run(["state"]).endswith("3: down")
    assert "2" in script.run(["state"]).split(": recovery")[0]


@pytest.mark.long
def test_until_fails_if_state_is_never_reached(script: Script) -> None:
    with pytest.raises(ScriptError, match="node 1 did not reach state recovery"):
        script.run(["until 1 recovery"])


def test_kill_during_sync_aborts_the_sync() -> None:
    script = services("kill 3", "settle", "start 3", "until 3 operational")
    script.run(["until 1 sync", "kill 3", "settle"])
    assert script.run(["logged SYNC_ABORTED"]) != "SYNC_ABORTED=0"


def test_together_reports_partitions(script: Script) -> None:
    script.run(["cut 1,2 | 3", "settle"])
    assert script.run(["together"]) == "1,2: together\n3: alone"
    script.run(["kill 2"])
    assert script.run(["together"]) == (
        "1: in 1.d with 1,2, not all of which are in it\n2: down\n3: alone"
    )


def test_order_reports_partitioned_node_separately(script: Script) -> None:
    script.run(
        ["hide transitional view", "cut 1,2 | 3", "settle", "order", "flood 1,2 5", "settle"]
    )
    assert script.run(["order"]) == "1,2: 10 messages in one order\n3: 0 messages"


def test_order_counts_client_deliveries() -> None:
    script = services("join ann 1 red libcpg", "join bob 2 red", "settle", "hide group")
    script.run(["flood ann,bob 7 50", "settle"])
    assert (
        script.run(["order", "waits"]) == "ann,bob: 14 messages in one order\n1,2,3: nothing waits"
    )


def test_show_undoes_hide(script: Script) -> None:
    assert script.run(["hide deliver", "send 1 agreed a", "settle"]) == "ok"
    assert script.run(["show deliver", "send 1 agreed b", "settle"]) == "1,2,3: deliver from=1 b"


def test_within_reports_actual_time_if_exceeded(script: Script) -> None:
    assert script.run(["send 1 agreed a", "settle", "within 5"]).startswith("within 5 ms")
    assert "\n" in script.run(["kill 3", "settle", "within 5"])
    assert script.run(["kill 2", "settle", "within 1"]).startswith("after 2")


def test_traffic_reports_silence_after_all_nodes_stop(script: Script) -> None:
    assert script.run(["traffic 2000"]).startswith("token=")
    assert script.run(["kill 1,2,3", "tick 10", "traffic 1000"]).startswith("silence\n")


def test_quorum_command_requires_votequorum() -> None:
    with pytest.raises(ScriptError, match="votequorum"):
        services().run(["quorum"])


def test_quorum_command_counts_weighted_votes() -> None:
    script = Script()
    script.run(["nodes 1 2 services votequorum votes=1,4 formed", "kill 1", "settle"])
    assert script.run(["quorum"]) == "2: quorate, votes=4 of 5 quorum=3"


def test_drop_over_spares_small_datagrams(script: Script) -> None:
    script.run(["drop mcast 1 3 * over=500"])
    assert script.run(["send 1 agreed small", "tick 50"]) == "1,2,3: deliver from=1 small"
    assert script.run(["send 1 agreed large 600", "tick 1"]) == "1,2: deliver from=1 large[600]"
    assert script.run(["heal", "settle"]) == "3: deliver from=1 large[600]"


def test_replay_delivers_modified_datagram(script: Script) -> None:
    script.run(["keep tok token 1 2", "tick 1000", "logged DATAGRAM_MALFORMED"])
    lines = script.run(["replay tok 1 2 version=9", "logged DATAGRAM_MALFORMED TOKEN_DUPLICATE"])
    assert lines == "DATAGRAM_MALFORMED=1\nTOKEN_DUPLICATE=0"
    assert script.run(["replay tok 1 2", "logged TOKEN_DUPLICATE"]) == "TOKEN_DUPLICATE=1"


def test_alter_supports_relative_values() -> None:
    datagram = wire.encode_hold_cancel(wire.HoldCancel(NO_RING))
    message = wire.decode(alter(datagram, {"ring_seq": "+8", "sender": "0x10"}))
    assert isinstance(message, wire.HoldCancel)
    assert (message.ring.seq, message.sender) == (8, 16)
    assert len(alter(datagram, {"size": "20"})) == 20


def test_heal_resets_link_options(script: Script) -> None:
    script.run(["network 1>3 latency=40"])
    assert script.run(["send 1 agreed far", "tick 20"]) == "1,2: deliver from=1 far"
    script.run(["tick 100", "heal"])
    assert script.run(["send 1 agreed near", "tick 20"]) == "1,2,3: deliver from=1 near"


def test_unknown_service_message_is_logged_by_all_nodes() -> None:
    script = services("say 1 ffffffff 00000000 10000000 00000000", "settle")
    assert script.run(["logged SERVICE_MESSAGE_UNKNOWN"]) == "SERVICE_MESSAGE_UNKNOWN=3"


def test_compat_option_disables_all_unisono_mode() -> None:
    script = Script()
    script.run(["nodes 1 2 services compat formed"])
    groups = [host.services.status() for host in script.env.cluster.nodes.values()]  # type: ignore[attr-defined]  # The services are a ServiceManager.
    assert not any(status["all_unisono"] for status in groups)


def test_churn_leaves_no_stale_members() -> None:
    script = services("join ann 1 red", "settle", "hide group", "churn 6 2 red", "settle")
    assert script.run(["listed red"]) == "1,2,3: red=ann"
