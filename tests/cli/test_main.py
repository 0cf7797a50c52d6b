"""The umbrella command: finds its parts, starts fast, fails in words."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import forked
from unisono._base.errors import UsageError
from unisono._cli import main as umbrella
from unisono._cli.demo import source
from unisono._linux.command import EXIT_PIPE_CLOSED


def _run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return forked.run("-m", "unisono._cli.main", *arguments)


def test_command_without_arguments_lists_all_commands() -> None:
    answer = _run()
    assert answer.returncode == 2
    assert all(name in answer.stdout for name in umbrella.COMMANDS)


def test_command_when_unknown_says_so() -> None:
    answer = _run("nonsense")
    assert answer.returncode == 2
    assert "nonsense" in answer.stderr


def test_command_when_mistyped_suggests_the_right_one() -> None:
    answer = _run("statsu")
    assert answer.returncode == 2
    assert answer.stderr == "unisono: unknown command 'statsu'; did you mean 'status'?\n"


@pytest.mark.parametrize(
    "name", [name for name, command in umbrella.COMMANDS.items() if command.module]
)
def test_help_always_has_arguments_and_exit_statuses_in_80_columns(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    for arguments in ([name, "--help"], ["help", name]):
        with pytest.raises(SystemExit) as ended:
            umbrella.main(arguments)
        text = capsys.readouterr().out
        assert ended.value.code == 0
        assert text.startswith(f"usage: unisono {name} ")
        assert "exit status:" in text
        assert not [line for line in text.splitlines() if len(line) > 80]


def test_version_is_printed_without_loading_the_loop() -> None:
    script = (
        "import sys; from unisono._cli.main import main; status = main(['version']);"
        "heavy = {'asyncio', 'unisono._client.aio', 'unisono._engine.daemon'} & set(sys.modules);"
        "sys.exit(status or ','.join(heavy) or 0)"
    )
    answer = subprocess.run(
        [sys.executable, "-c", script], check=False, capture_output=True, text=True
    )
    assert (answer.returncode, answer.stderr) == (0, "")
    assert answer.stdout.startswith("unisono ")


def test_status_without_a_daemon_fails_in_one_line(tmp_path: Path) -> None:
    answer = _run("status", "--instance", str(tmp_path))
    assert answer.returncode == 1
    assert answer.stderr.count("\n") == 1
    assert "is it running?" in answer.stderr


def test_output_when_nobody_reads_it_ends_quietly() -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        answer = subprocess.run(
            [sys.executable, "-m", "unisono._cli.main", "version"],
            check=False,
            stdout=write_end,
            stderr=subprocess.PIPE,
            text=True,
        )
    finally:
        os.close(write_end)
    assert (answer.returncode, answer.stderr) == (EXIT_PIPE_CLOSED, "")


def test_source_of_a_text_file_is_its_lines(tmp_path: Path) -> None:
    text = tmp_path / "text"
    text.write_bytes(b"one\ntwo")
    assert source.read_items(text) == [(b"line 1", b"one\n"), (b"line 2", b"two")]


def test_source_of_a_directory_is_its_files_with_large_ones_in_pieces(tmp_path: Path) -> None:
    (tmp_path / "small").write_bytes(b"s")
    large = bytes(source.CHUNK_BYTES_MAX) + b"rest"
    (tmp_path / "large").write_bytes(large)
    items = dict(source.read_items(tmp_path))
    assert items[b"small"] == b"s"
    assert items[b"large#0"] + items[b"large#1"] == large


def test_source_without_anything_to_feed_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError):
        source.read_items(tmp_path)
    with pytest.raises(UsageError):
        source.read_items(tmp_path / "absent")


@pytest.mark.parametrize(
    "command",
    [
        "ais list", "blackbox", "cfgtool -s", "cmapctl totem", "cpgtool", "keyring show",
        "quorumtool", "reload", "status",
    ],
)  # fmt: skip
def test_command_when_there_is_no_daemon_then_programs_that_read_json_hear_why(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert umbrella.main([*command.split(), "--json", "--instance", str(tmp_path)]) == 1
    said = capsys.readouterr()
    assert json.loads(said.out)["error"] in said.err
