"""The Corosync tools let no name or value control a terminal, and give scripts the original."""

import sys
from argparse import Namespace

import pytest

from unisono._base.config.value_type import ValueType
from unisono.engine.client.cmap_client import Value
from unisono.engine.commands import cmapctl, notifyd, quorumtool

NAME = "é\x1b[2J\x9b"


@pytest.mark.parametrize(("is_terminal", "shown"), [(True, r"é\x1b[2J\x9b"), (False, NAME)])
def test_control_characters_are_escaped_only_on_a_terminal(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    *,
    is_terminal: bool,
    shown: str,
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    value = Value(ValueType.STRING, NAME.encode() + b"\0")
    assert cmapctl.format_entry("key", value, binary=False) == f"key (str) = {shown}"

    view = Namespace(nodes=[quorumtool.Node(1, NAME, None)], local=1, local_info=None)
    lines = quorumtool.describe_nodes(view, quorumtool.parser().parse_args([]))  # type: ignore[arg-type]  # it has the fields that are read
    assert [*lines][-1].endswith(f" {shown} (local)")

    monkeypatch.setattr("syslog.syslog", lambda *_: None)
    notifyd._log(Namespace(json=False, output=True), NAME)
    assert capsys.readouterr().out == f"[notice] {shown}\n"
