"""Tests of the AIS examples, with each program running as a different simulated user."""

from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.system.examples.program import SECONDS_MAX, Program
from unisono import ais


@pytest.mark.long
def test_session_table_is_readable_only_by_the_shop_user(
    tmp_path: Path,
) -> None:
    login, shop, intruder = (tmp_path / name for name in ("login", "shop", "intruder"))
    with (
        in_thread({login: (1, 1001), shop: (2, 1002), intruder: (2, 1003)}),
        Program("session_table.py", "login", "--shop", "1002", "--instance", str(login)) as writer,
    ):
        writer.expect("ready")
        writer.send("anna 4711")
        writer.expect("anna is logged in")
        with Program(
            "session_table.py", "shop", "--login", "1001", "--instance", str(shop)
        ) as reader:
            reader.send("anna", "bert")
            reader.expect("4711")
            reader.expect("not logged in")
            reader.finish()
        with Program(
            "session_table.py", "shop", "--instance", str(intruder), "--login", "0"
        ) as other:
            other.process.wait(SECONDS_MAX)
            assert b"no entry of the policy grants OPEN" in other.process.communicate()[1]
        writer.finish()


@pytest.mark.long
def test_alarms_can_be_received_by_anyone_but_sent_only_by_root(tmp_path: Path) -> None:
    root, user = tmp_path / "root", tmp_path / "user"
    with in_thread({root: (1, 0), user: (2, 1001)}):
        with Program(
            "alarms.py", "send", "disk", "/var is full", "--instance", str(root)
        ) as publisher:
            publisher.finish()
        with Program("alarms.py", "listen", "disk", "--instance", str(user)) as listener:
            listener.expect("node 1: /var is full")
        with Program("alarms.py", "send", "disk", "hoax", "--instance", str(user)) as forger:
            forger.process.wait(SECONDS_MAX)
            assert b"no entry of the policy grants SEND" in forger.process.communicate()[1]


@pytest.mark.long
def test_one_at_a_time_fails_over_when_its_node_stops(tmp_path: Path) -> None:
    one, two, three = (tmp_path / name for name in ("one", "two", "three"))
    with (
        in_thread({one: (1, 1001), two: (2, 1001), three: (3, 1001)}) as cluster,
        Program("one_at_a_time.py", "--instance", str(two)) as first,
    ):
        first.expect("serving")
        with Program("one_at_a_time.py", "--instance", str(one)) as second:
            second.expect("waiting")
            cluster.stop(2)
            second.expect("serving")
            first.expect("not serving any more")


ARGUMENTS = {
    "alarms.py": ("listen", "disk"),
    "one_at_a_time.py": (),
    "session_table.py": ("login", "--shop", "0"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", ARGUMENTS)
def test_example_exits_quietly_on_sigint(name: str, tmp_path: Path) -> None:
    is_blocking = name == "session_table.py"
    root = tmp_path / "root"
    with in_thread({root: (1, 0)}), ais.blocking.connect(root) as session:
        with session.channel("system/alarms"):
            pass
        with Program(name, *ARGUMENTS[name], "--instance", str(root), eintr=is_blocking) as program:
            program.expect("serving" if name == "one_at_a_time.py" else "")
            program.interrupt()


@pytest.mark.parametrize("name", ["alarms.py", "session_table.py"])
def test_example_reports_missing_daemon(name: str, tmp_path: Path) -> None:
    with Program(name, *ARGUMENTS[name], "--instance", str(tmp_path)) as program:
        _, errors = program.process.communicate(timeout=SECONDS_MAX)
        assert errors.startswith(f"{name}: Cannot connect to unisono-aisd".encode())
        assert errors.count(b"\n") == 1
