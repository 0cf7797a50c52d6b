"""The examples with shared objects, each program as its own user."""

import signal
from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.system.examples.program import Program
from unisono import ais


def test_session_table_when_two_users_share_it_then_one_writes_and_the_other_reads(
    tmp_path: Path,
) -> None:
    login, shop, thief = (tmp_path / name for name in ("login", "shop", "thief"))
    with (
        in_thread({login: (1, 1001), shop: (2, 1002), thief: (2, 1003)}),
        Program("session_table.py", "login", "--shop", "1002", "--instance", str(login)) as writer,
    ):
        writer.expect("ready")
        writer.say("anna 4711")
        writer.expect("anna is logged in")
        with Program(
            "session_table.py", "shop", "--login", "1001", "--instance", str(shop)
        ) as reader:
            reader.say("anna", "bert")
            reader.expect("4711")
            reader.expect("not logged in")
            reader.finish()
        with Program("session_table.py", "shop", "--instance", str(thief), "--login", "0") as other:
            other.process.wait(20)
            assert b"no entry of the policy grants OPEN" in other.process.communicate()[1]
        writer.finish()


def test_alarms_when_root_sends_them_then_others_hear_them_and_cannot_send(tmp_path: Path) -> None:
    root, user = tmp_path / "root", tmp_path / "user"
    with in_thread({root: (1, 0), user: (2, 1001)}):
        with Program("alarms.py", "send", "disk", "/var is full", "--instance", str(root)) as tell:
            tell.finish()
        with Program("alarms.py", "hear", "disk", "--instance", str(user)) as listener:
            listener.expect("node 1: /var is full")
        with Program("alarms.py", "send", "disk", "hoax", "--instance", str(user)) as liar:
            liar.process.wait(20)
            assert b"no entry of the policy grants SEND" in liar.process.communicate()[1]


def test_service_when_its_node_is_cut_off_then_the_other_one_serves(tmp_path: Path) -> None:
    one, two = tmp_path / "one", tmp_path / "two"
    with (
        in_thread({one: (1, 1001), two: (2, 1001)}) as cluster,
        Program("one_at_a_time.py", "--instance", str(two)) as first,
    ):
        first.expect("serving")
        with Program("one_at_a_time.py", "--instance", str(one)) as second:
            second.expect("waiting")
            cluster.stop(2)
            second.expect("serving")
            first.expect("not serving any more")


ARGUMENTS = {
    "alarms.py": ("hear", "disk"),
    "one_at_a_time.py": (),
    "session_table.py": ("login", "--shop", "0"),
}


@pytest.mark.parametrize("name", ARGUMENTS)
def test_example_when_interrupted_then_it_ends_quietly(name: str, tmp_path: Path) -> None:
    signal.signal(
        signal.SIGINT, signal.default_int_handler
    )  # else it could be inherited as ignored
    root = tmp_path / "root"
    with in_thread({root: (1, 0)}), ais.blocking.connect(root) as session:
        with session.channel("system/alarms"):
            pass
        with Program(name, *ARGUMENTS[name], "--instance", str(root)) as program:
            program.expect("")
            program.process.send_signal(signal.SIGINT)
            _, errors = program.process.communicate(timeout=30)
            assert (program.process.returncode, errors) == (130, b"")


@pytest.mark.parametrize("name", ["alarms.py", "session_table.py"])
def test_example_when_there_is_no_daemon_then_it_says_so(name: str, tmp_path: Path) -> None:
    with Program(name, *ARGUMENTS[name], "--instance", str(tmp_path)) as program:
        _, errors = program.process.communicate(timeout=30)
        assert errors.startswith(f"{name}: Cannot connect to unisono-aisd".encode())
        assert errors.count(b"\n") == 1
