"""Tests for the argument handling and output of `unisono auth keyring`."""

from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono.cli import keyring
from unisono.engine.client.request import KeyringResponse
from unisono.engine.wire.stream_protocol import Verb


@in_one_test(
    "arguments",
    [
        [],
        ["turn"],
        ["install", "FILE", "--generate"],
        ["use", "12"],
        ["use", "not-hex!"],
        ["remove", "--timeout", "0"],
        ["show", "--force"],
    ],
)
def test_invalid_arguments_exit_with_2(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_info:
        keyring.run(arguments)
    assert exit_info.value.code == 2
    assert "usage: unisono auth keyring" in capsys.readouterr().err


def test_missing_daemon_prints_one_line_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert keyring.run(["show", "--instance", str(tmp_path)]) == 1
    errors = capsys.readouterr().err
    assert errors.count("\n") == 1
    assert "is it running?" in errors


def test_world_readable_key_file_is_rejected_with_remedy(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "new"
    file.write_bytes(b"k" * 200)
    file.chmod(0o644)
    assert keyring.run(["install", str(file)]) == 1
    assert f"chmod 0400 {file}" in capsys.readouterr().err


def stub_responses(
    monkeypatch: pytest.MonkeyPatch, *responses: KeyringResponse
) -> list[tuple[object, ...]]:
    requests: list[tuple[object, ...]] = []

    def send_keyring_command(
        _directory: object, verb: Verb, argument: bytes, **options: object
    ) -> list[KeyringResponse]:
        requests.append((verb, argument, options["force"], options["seconds"]))
        return list(responses)

    monkeypatch.setattr(keyring, "send_keyring_command", send_keyring_command)
    return requests


def test_install_prints_progress_and_result(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    done = {"kid": "0a0b0c0d", "done": [1, 2], "missing": [], "absent": [3]}
    requests = stub_responses(
        monkeypatch,
        KeyringResponse(False, CsError.OK, {**done, "done": [1], "missing": [2]}),
        KeyringResponse(True, CsError.OK, done),
    )
    assert keyring.run(["install", "--generate", "--timeout", "5"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "waiting for node 2",
        "0a0b0c0d is installed on nodes 1, 2; next: unisono auth keyring use",
        "absent: node 3; the key is sent when they are back",
    ]
    ((verb, key, force, seconds),) = requests
    assert (verb, force, seconds) == (Verb.INSTALL, False, 5.0)
    assert isinstance(key, bytes)
    assert len(key) == 256


def test_rejected_command_prints_reason_and_nodes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    refused = {"text": "these nodes do not have the key yet", "missing": [2, 3]}
    stub_responses(monkeypatch, KeyringResponse(True, CsError.BAD_OPERATION, refused))
    assert keyring.run(["use", "0a0b0c0d", "--force"]) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err == "unisono auth keyring: these nodes do not have the key yet: nodes 2, 3\n"


def test_unsupported_transport_error_mentions_ust(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stub_responses(monkeypatch, KeyringResponse(True, CsError.NOT_SUPPORTED, {}))
    assert keyring.run(["show"]) == 1
    assert "ust" in capsys.readouterr().err


def test_remove_lists_absent_nodes_that_need_the_key(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    body = {"kid": "0a0b0c0d", "done": [1], "missing": [], "absent": [2, 3], "by_hand": [3]}
    stub_responses(monkeypatch, KeyringResponse(True, CsError.OK, body))
    assert keyring.run(["remove"]) == 0
    assert "absent: node 3; they may not have the current key" in capsys.readouterr().out
