"""Tests for `unisono group send` and `unisono group listen`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engine.client.fake_daemon import daemon_in_thread
from tests.support.cases import in_one_test
from tests.support.commands import expect_line, start_command
from tests.support.interrupts import interrupt_when_idle

SECONDS_MAX = 40.0


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[Path]:
    """Run a single-node daemon in a thread and yield its instance directory."""
    with daemon_in_thread(tmp_path):
        yield tmp_path


@pytest.mark.long
def test_listen_prints_messages_in_order(instance: Path) -> None:
    with start_command(
        "group", "listen", "chat", "--instance", instance, "--count", "4"
    ) as listener:
        expect_line(listener, "* members: ")
        with start_command(
            "group", "send", "chat", "hello", "world", "--instance", instance
        ) as sender:
            assert sender.communicate(timeout=SECONDS_MAX) == ("", "")
            assert sender.returncode == 0
        assert expect_line(listener, "hello") == f"1:{sender.pid}  hello world\n"
        expect_line(listener, f"* 1:{sender.pid} left (leave)")
        with start_command("group", "send", "chat", "--instance", instance) as sender:
            assert sender.communicate("one\ntwo\x1b[2J\nthree", timeout=SECONDS_MAX) == ("", "")
            assert sender.returncode == 0
        output, errors = listener.communicate(timeout=SECONDS_MAX)
        assert output.splitlines()[-3:] == [
            f"1:{sender.pid}  {text}" for text in ("one", r"two\x1b[2J", "three")
        ]
        assert (listener.returncode, errors) == (0, "")


@pytest.mark.long
def test_listen_prints_one_json_object_per_event(instance: Path) -> None:
    group = "chat\udcff"  # a Latin-1 argument, as Python decodes it
    with start_command("group", "listen", group, "--instance", instance, "--json") as listener:
        seen = json.loads(expect_line(listener, "members"))
        assert seen["members"] == seen["joined"] == [f"1:{listener.pid}"]
        for typed, content in (("grüße", {"text": "grüße"}), ("gr\udcfc", {"base64": "Z3L8"})):
            with start_command("group", "send", group, typed, "--instance", instance) as sender:
                assert sender.communicate(timeout=SECONDS_MAX) == ("", "")
            message = json.loads(expect_line(listener, "message"))
            assert message == {"event": "message", "sender": f"1:{sender.pid}", **content}


@pytest.mark.long
@in_one_test("name", ["listen", "send"])
def test_interrupted_command_exits_quietly(name: str, instance: Path) -> None:
    with start_command("group", "listen", "chat", "--instance", instance) as listener:
        expect_line(listener, "* members: ")
        with start_command("group", name, "chat", "--instance", instance) as process:
            expect_line(listener, f"* 1:{process.pid} joined")
            interrupt_when_idle(process)
            _, errors = process.communicate(timeout=SECONDS_MAX)
            assert (process.returncode, errors) == (130, "")
            expect_line(listener, f"* 1:{process.pid} left")


def test_listen_exits_quietly_on_broken_pipe(instance: Path) -> None:
    with start_command("group", "listen", "chat", "--instance", instance) as listener:
        expect_line(listener, "* members: ")
        assert listener.stdout is not None
        listener.stdout.close()
        with start_command("group", "send", "chat", "hello", "--instance", instance) as sender:
            sender.communicate(timeout=SECONDS_MAX)
        listener.wait(SECONDS_MAX)
        assert listener.stderr is not None
        assert (listener.returncode, listener.stderr.read()) == (141, "")


@pytest.mark.parametrize("name", ["listen", "send"])
def test_missing_daemon_prints_one_line_error(name: str, tmp_path: Path) -> None:
    with start_command("group", name, "chat", "--instance", tmp_path) as process:
        output, errors = process.communicate("", timeout=SECONDS_MAX)
        assert (process.returncode, output) == (1, "")
        assert errors.startswith(f"unisono group {name}: ")
        assert errors.count("\n") == 1
