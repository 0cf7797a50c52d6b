"""Tests that run the generated bash completion scripts."""

import subprocess
from pathlib import Path

from tests.support.cases import in_one_test

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = ROOT / "packaging" / "completion" / "bash"


def _complete(*words: str) -> set[str]:
    """Return the completions that bash offers for the last word."""
    script = (
        f"cd {ROOT}; . {SCRIPTS}/{words[0]}; "
        'COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); "_shtab_$1"; '
        'printf "%s\\n" "${COMPREPLY[@]}"'
    )
    result = subprocess.run(
        ["bash", "-c", script, "bash", *words], check=True, capture_output=True, text=True
    )
    assert result.stderr == ""
    return set(result.stdout.split())


@in_one_test(
    ("words", "offered"),
    [
        (["unisono", "d"], {"data", "dev", "doctor"}),
        (["unisono", "admin", "rel"], {"reload"}),
        (["unisono", "admin", "ready", "--l"], {"--live"}),
        (["unisono", "status", "--j"], {"--json"}),
        (["unisono", "auth", "keyring", "i"], {"install"}),
        (["unisono", "auth", "keyring", "install", "--g"], {"--generate"}),
        (["unisono", "auth", "keyring", "install", "READ"], {"README.md"}),
        (["unisono", "dev", "demo", "black"], {"blackbox"}),
        (["unisono", "status", "--instance", "sr"], {"src"}),
        (["unisono", "status", "--seconds", ""], set()),
        (["unisonod", "-c", "READ"], {"README.md"}),
        (["unisonod", "--node"], {"--node-id"}),
    ],
)
def test_bash_completes_commands_options_and_paths(words: list[str], offered: set[str]) -> None:
    assert _complete(*words) == offered
