"""Corosync's tools under our roof: what they print is what the originals printed, byte for byte."""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from tests.cli.simulated_daemon import SimulatedDaemon, read_keys
from unisono._base.errors import CsError
from unisono._base.wire.ipc import cfg, cmap, cpg, votequorum
from unisono._cli.corosync import links
from unisono._cli.main import TOOLS
from unisono._client import service
from unisono._client.key_map import KeyMap

VECTORS = Path(__file__).parents[1] / "vectors" / "tools"
KEYS = read_keys((VECTORS / "cmapctl-all.txt").read_text())
CHANGING = re.compile(r"^((?:Date|Ring ID): +).*", re.MULTILINE)
PROCESSES = tuple(
    (name, node, pid) for name in (b"beta", b"my\\grp\x01") for node, pid in ((1, 270), (2, 35))
)
REFUSED = {
    "cfgtool-R-parse-error": (("cfg", cfg.Request.RELOAD_CONFIG), CsError.INVALID_PARAM),
    "cmapctl-d-missing": (("cmap", cmap.Request.DELETE), CsError.NOT_EXIST),
    "cmapctl-s-badchar": (("cmap", cmap.Request.SET), CsError.NAME_TOO_LONG),
    "cmapctl-s-ro": (("cmap", cmap.Request.SET), CsError.ACCESS),
    "cmapctl-s-shortkey": (("cmap", cmap.Request.SET), CsError.NAME_TOO_LONG),
    "quorumtool-e-toolow": (("votequorum", votequorum.Request.SETEXPECTED), CsError.INVALID_PARAM),
    "quorumtool-v-n-unknown": (("votequorum", votequorum.Request.SETVOTES), CsError.NAME_NOT_FOUND),
}
"""What the daemon said no to when these were captured."""


def captured(name: str) -> tuple[list[str], str, str, int]:
    """(command, output, errors, exit status)."""
    text = (VECTORS / f"{name}.txt").read_text()
    command, _, rest = text.partition("\n")
    rest, _, status = rest.rpartition("--- exit ")
    output, _, errors = rest.partition("--- stderr\n")
    words = shlex.split(command.removeprefix("$ "))
    start = next(place for place, word in enumerate(words) if word in TOOLS)
    return words[start:], output, errors, int(status)


def daemon_of(name: str) -> SimulatedDaemon:
    """The daemon as it was when this was captured."""
    own = read_keys(captured(name)[1]) if name.startswith("cmapctl") else {}
    daemon = SimulatedDaemon(own or KEYS)
    words = set(name.split("-"))
    if words & {"down", "inquorate"}:
        daemon.members = (1,)
    if words & {"notrunning", "nonroot"}:
        daemon.refusal = CsError.ACCESS if "nonroot" in words else CsError.LIBRARY
    if "groups" in words:
        daemon.groups = PROCESSES
    if "v2" in words:
        daemon.votes[1] = 2
    daemon.device = "qdevice" in words
    daemon.refused = dict([REFUSED[name]] if name in REFUSED else [])
    return daemon


Run = Callable[[SimulatedDaemon, list[str]], tuple[str, str, int]]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run a tool in front of a simulated daemon: (output, errors, exit status)."""

    def run(daemon: SimulatedDaemon, command: list[str]) -> tuple[str, str, int]:
        monkeypatch.setattr(service, "connect", daemon.connect)
        tool = import_module(f"unisono._cli.corosync.{TOOLS[command[0]]}")
        try:
            status = tool.run(command[1:])
        except SystemExit as ended:
            status = ended.code
        said = capsys.readouterr()
        return said.out, said.err, status

    return run


@pytest.mark.parametrize(
    "name", sorted(path.stem for path in VECTORS.glob("*.txt") if "keygen" not in path.stem)
)
def test_tool_when_the_daemon_says_the_same_then_it_prints_what_the_original_did(
    name: str, run: Run
) -> None:
    command, *expected = captured(name)
    output, errors, status = run(daemon_of(name), command)
    assert [CHANGING.sub(r"\1", output), errors, status] == [
        CHANGING.sub(r"\1", expected[0]),
        *expected[1:],
    ]


@pytest.mark.parametrize("name", sorted(path.stem for path in VECTORS.glob("keygen-*.txt")))
def test_key_when_made_then_the_messages_are_the_original_ones(
    name: str, run: Run, tmp_path: Path
) -> None:
    command, output, errors, status = captured(name)
    here = [text.replace("/etc/corosync", str(tmp_path)) for text in (*command, output, errors)]
    *command, output, errors = here
    assert run(SimulatedDaemon({}), command) == (output, errors, status)
    files = [path for path in tmp_path.iterdir() if path.stat().st_mode & 0o777 == 0o400]
    assert len(files) == (status == 0)


def test_key_when_it_exists_then_it_stays(run: Run, tmp_path: Path) -> None:
    key = tmp_path / "authkey"
    key.write_bytes(b"old")
    command = ["corosync-keygen", "-k", str(key)]
    assert run(SimulatedDaemon({}), command)[2] == 2
    assert key.read_bytes() == b"old"
    assert run(SimulatedDaemon({}), [*command, "--force"])[2] == 0
    assert len(key.read_bytes()) == 256


def test_key_when_its_source_ends_early_then_there_is_none(run: Run, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(bytes(100))
    command = ["corosync-keygen", "-k", str(tmp_path / "key"), "-r", str(tmp_path / "source")]
    assert run(SimulatedDaemon({}), command)[2] == 1
    assert not (tmp_path / "key").exists()


# -- no false answer -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "service_name", "request_id", "printed"),
    [
        ("corosync-cfgtool -s", "cfg", cfg.Request.NODESTATUSGET, ""),
        ("corosync-cfgtool -n", "cfg", cfg.Request.NODESTATUSGET, ""),
        ("corosync-cfgtool -H", "cfg", cfg.Request.TRYSHUTDOWN, "Shutting down corosync\n"),
        ("corosync-cfgtool -k 2", "cfg", cfg.Request.KILLNODE, "Killing node 2\n"),
        ("corosync-quorumtool -s", "votequorum", votequorum.Request.GETINFO, ""),
        ("corosync-quorumtool -l", "cfg", cfg.Request.GET_NODE_ADDRS, ""),
        ("corosync-quorumtool -f", "votequorum", votequorum.Request.GETINFO, ""),
        ("corosync-cpgtool -n", "cpg", cpg.Request.ITERATION_NEXT, ""),
        ("corosync-cmapctl", "cmap", cmap.Request.GET, ""),
        ("corosync-cmapctl -D totem.", "cmap", cmap.Request.DELETE, ""),
        ("corosync-cmapctl -C all", "cmap", cmap.Request.SET, ""),
    ],
)
def test_tool_when_the_daemon_refuses_then_it_says_so_and_never_ends_with_0(
    line: str, service_name: str, request_id: int, printed: str, run: Run
) -> None:
    daemon = SimulatedDaemon(KEYS, refused={(service_name, request_id): CsError.BUSY})
    output, errors, status = run(daemon, line.split())
    assert (output, status) == (printed, 1)
    assert errors


def test_value_when_not_wholly_a_number_then_it_is_refused(run: Run) -> None:
    for text in ("0x10", "10k", "1_0", " 7", ""):
        output = run(SimulatedDaemon(KEYS), ["corosync-cmapctl", "-s", "my.key", "u32", text])
        assert output == ("", f"{text} is not valid u32 integer\n", 1)


def test_settings_file_when_a_line_fails_then_the_others_are_done_and_the_status_tells(
    run: Run, tmp_path: Path
) -> None:
    file = tmp_path / "settings"
    file.write_text(
        "# a comment\n\nmy.text str two words\nmy.number u8 700\n^old.key\nmy.other u8 1\n"
    )
    daemon = SimulatedDaemon(dict(KEYS))
    _, errors, status = run(daemon, ["corosync-cmapctl", "-p", str(file)])
    assert (errors, status) == ("700 is not valid u8 integer\n", 1)
    assert {key: daemon.keys[key][1] for key in ("my.text", "my.other")} == {
        "my.text": b"two words",
        "my.other": b"\1",
    }


def test_map_when_the_daemon_is_about_to_start_then_it_is_asked_again(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon = SimulatedDaemon(KEYS, refusal=CsError.TRY_AGAIN)

    def start(seconds: float) -> None:
        assert seconds == service.PAUSE_SECONDS
        daemon.refusal = None

    monkeypatch.setattr(service.time, "sleep", start)
    expected = ("totem.version (u32) = 2\n", "", 0)
    assert run(daemon, ["corosync-cmapctl", "-g", "totem.version"]) == expected


# -- who reads it ----------------------------------------------------------------------------------


def read_as_pcs(text: str) -> dict[str, Any]:
    """The fields that pcs takes from `corosync-quorumtool -s -p`, the way it does."""
    facts: dict[str, Any] = {"members": [], "devices": []}
    is_table = False
    for line in map(str.strip, text.splitlines()):
        words = line.split()
        if line == "Membership information":
            is_table = True
        elif not line or line.startswith(("-", "Nodeid")):
            continue
        elif not is_table:
            name, _, value = line.partition(":")
            facts[name.lower()] = value.strip()
        elif words[0] == "0":
            facts["devices"].append((words[2], int(words[1])))
        else:
            facts["members"].append((words[3], int(words[1]), words[4:] == ["(local)"]))
    return facts


@pytest.mark.parametrize("device", [False, True])
def test_quorum_when_read_as_pcs_does_then_verdict_votes_and_nodes(device: bool, run: Run) -> None:
    daemon = SimulatedDaemon(KEYS, device=device)
    output, errors, status = run(daemon, ["corosync-quorumtool", "-s", "-p"])
    facts = read_as_pcs(output)
    assert (errors, status, facts["quorate"]) == ("", 0, "Yes")
    assert int(facts["quorum"].split()[0]) == 2 + device
    assert facts["members"] == [("n1", 1, True), ("n2", 1, False), ("n3", 1, False)]
    assert facts["devices"] == [("Qdevice", 1)] * device


def test_output_when_searched_as_crmsh_does_then_it_finds_links_votes_and_version(run: Run) -> None:
    daemon = SimulatedDaemon(KEYS, members=(1, 2))
    links = run(daemon, ["corosync-cfgtool", "-s"])[0].splitlines()
    assert [m[1] for line in links if (m := re.search(r"LINK ID (\d+)", line))] == ["0"]
    connected = re.compile(r"nodeid:\s*(\d+):\s*(localhost|connected)$")
    assert [m.groups() for line in links if (m := connected.search(line))] == [
        ("1", "localhost"),
        ("2", "connected"),
    ]
    votes = run(daemon, ["corosync-quorumtool", "-s"])[0]
    assert re.findall(r"(Expected|Total) votes:\s+(\d+)", votes) == [
        ("Expected", "3"),
        ("Total", "2"),
    ]
    token = run(daemon, ["corosync-cmapctl", "runtime.config.totem.token"])[0]
    assert re.search(r"runtime\.config\.totem\.token .*= (\d+)", token)
    version = re.search(r"version\s+'(\d+(\.\d+)*)'", run(daemon, ["corosync", "-v"])[0])
    assert version is not None
    assert version[1].startswith("3.")


@pytest.mark.parametrize(
    ("line", "place", "expected"),
    [
        ("corosync-cfgtool -s", ("links", "0", "nodes", "3"), "disconnected"),
        ("corosync-cfgtool -n", ("reachable", "2", "links", "0", "connected"), True),
        ("corosync-cfgtool -a 2", (0,), "10.99.7.2"),
        ("corosync-quorumtool", ("votequorum", "quorum"), 2),
        ("corosync-quorumtool -l", ("nodes", 1, "name"), "n2"),
        ("corosync-cpgtool", (0, "members", 1, "pid"), 35),
        ("corosync-cpgtool -n", (1, "name"), r"my\\grp\x01"),
        ("corosync-cmapctl -g totem.version", ("totem.version", "value"), 2),
        ("corosync-cmapctl totem.", ("totem.cluster_name", "type"), "str"),
    ],
)
def test_answer_when_json_is_asked_for_then_programs_find_the_same_in_it(
    line: str, place: tuple[Any, ...], expected: object, run: Run
) -> None:
    daemon = SimulatedDaemon(KEYS, members=(1, 2), groups=PROCESSES)
    output, errors, status = run(daemon, [*line.split(), "--json"])
    assert (errors, status) == ("", 0)
    found = json.loads(output)
    for part in place:
        found = found[part]
    assert found == expected


# -- links -----------------------------------------------------------------------------------------


def test_links_when_made_twice_then_only_our_own_are_replaced(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "corosync-cmapctl").write_text("another program")
    (tmp_path / "corosync-cfgtool").symlink_to("/usr/sbin/corosync-cfgtool")
    (tmp_path / "corosync-cpgtool").symlink_to("/old/bin/unisono")
    assert links.run([str(tmp_path)]) == 1
    said = capsys.readouterr()
    assert said.err.count("not replaced") == 2
    assert "replaced: it led to /old/bin/unisono" in said.out
    assert (tmp_path / "corosync-cmapctl").read_text() == "another program"
    assert (tmp_path / "corosync-cfgtool").readlink() == Path("/usr/sbin/corosync-cfgtool")
    (tmp_path / "agents").mkdir()
    assert links.run([str(tmp_path / "agents"), "fence_xvm"]) == 0
    assert [each.name for each in (tmp_path / "agents").iterdir()] == ["fence_xvm"]
    assert links.run([str(tmp_path), "fence_ipmi"]) == 1
    program = tmp_path / "corosync-quorumtool"
    answer = subprocess.run([program, "-V"], check=True, capture_output=True, text=True)
    assert answer.stdout.startswith("corosync-quorumtool version: ")


def test_tool_when_started_then_neither_loop_nor_cryptography_is_loaded() -> None:
    script = (
        "import sys; sys.argv = ['corosync-cmapctl', '-g', 'no.key', '--instance', '/nowhere'];"
        "from unisono._cli.main import main; main();"
        "print({'asyncio', 'cryptography', 'json', 'shutil', 'subprocess'} & set(sys.modules))"
    )
    answer = subprocess.run(
        [sys.executable, "-c", script], check=True, capture_output=True, text=True
    )
    assert answer.stdout == "set()\n"


def test_keys_when_printing_them_fails_then_the_rest_is_given_up_in_silence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The list ends behind the connection, when the error that came of printing is forgotten."""
    monkeypatch.setattr(service, "connect", SimulatedDaemon(KEYS).connect)
    with KeyMap() as key_map:
        names = key_map.keys()
        assert next(names) in KEYS
    names.close()  # type: ignore[attr-defined]  # it is a generator
