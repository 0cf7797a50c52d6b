"""Tests of the start and the exit of the tools that pcs and monitoring run all the time."""

import os
import subprocess
import sys
from pathlib import Path

import lazy_loader
import pytest

ROOT = Path(__file__).parents[3]
LAUNCHER = ROOT / "debian" / "libexec" / "corosync-tool"
LIBRARIES = Path(lazy_loader.__file__).parents[1]
SLOW = {
    "asyncio",
    "dataclasses",
    "inspect",
    "ipaddress",
    "json",
    "logging",
    "pathlib",
    "shutil",
    "ssl",
    "subprocess",
    "threading",
    "unisono._base.config.grammar",
    "unisono._os.linux.listen_socket",
    "unisono._os.trusted_path",
    "unisono.engine.config",
}
LIST_MODULES = """
import os, sys

def refuse_to_connect(event, _):
    if event == "socket.connect":
        raise ConnectionRefusedError

sys.addaudithook(refuse_to_connect)
os._exit = lambda status: (print(*sys.modules.keys() - before), sys.exit(status))
_, source, libraries, launcher, *sys.argv = sys.argv
sys.path[:0] = source, libraries
import lazy_loader
before = {*sys.modules}  # what that needs depends on its version
from unisono._os.linux import endpoint
endpoint.FORCE_FILESYSTEM = "/nowhere"
with open(launcher) as file:
    exec(file.read())
"""


@pytest.mark.parametrize(
    ("command", "formats"),
    [
        ("corosync-cfgtool -s", "qb cmap cfg"),
        ("corosync-quorumtool -s", "qb cmap cfg quorum votequorum"),
        ("corosync-cmapctl -g totem.version", "qb cmap"),
    ],
)
def test_tool_imports_only_what_it_needs(command: str, formats: str) -> None:
    """Debian's launcher runs without `site`, so the tools may need no further distribution."""
    result = subprocess.run(
        [
            sys.executable,
            "-S",
            "-c",
            LIST_MODULES,
            ROOT / "src",
            LIBRARIES,
            LAUNCHER,
            *command.split(),
        ],
        capture_output=True,
        text=True,
        env={name: value for name, value in os.environ.items() if name != "UNISONO_INSTANCE"},
    )
    assert result.returncode == 1
    assert "initialize" in result.stderr
    loaded = set(result.stdout.split())
    assert not loaded & SLOW
    packages = {name.partition(".")[0] for name in loaded}
    assert packages - sys.stdlib_module_names == {"unisono"}
    wire = "unisono.engine.wire.ipc."
    assert {name.removeprefix(wire) for name in loaded if wire in name} == {*formats.split()}


@pytest.mark.parametrize(
    ("ending", "status"),
    [("return 2", 2), ("raise KeyboardInterrupt", 130), ("raise OSError(2, 'gone', 'file')", 1)],
)
def test_buffered_output_survives_the_quick_exit(ending: str, status: int) -> None:
    script = (
        "import sys; from unisono.cli.main import main; from unisono.engine.commands import cfgtool"
        f"\ndef run(_): print('output'); {ending}"
        "\ncfgtool.run, sys.argv = run, ['corosync-cfgtool']; main()"
    )
    environment = os.environ | {"PYTHONUNBUFFERED": ""}
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, env=environment)
    assert (result.stdout, result.returncode) == (b"output\n", status)
