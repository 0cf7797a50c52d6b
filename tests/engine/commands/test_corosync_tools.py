"""Tests that compare the Corosync-compatible tools with captured output of the originals."""

import json
import re
import shlex
import subprocess
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from tests.engine.commands.simulated_daemon import SimulatedDaemon, read_keys
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono.cli import links
from unisono.cli.main import TOOLS
from unisono.engine.client import service
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.wire.ipc import cfg, cmap, cpg, votequorum

VECTORS = Path(__file__).parents[2] / "vectors" / "tools"
KEYS = read_keys((VECTORS / "cmapctl-all.txt").read_text())
VOLATILE_FIELDS = re.compile(r"^((?:Date|Ring ID): +).*", re.MULTILINE)
PROCESSES = tuple(
    (name, node, pid) for name in (b"beta", b"my\\grp\x01") for node, pid in ((1, 270), (2, 35))
)
FAILING_REQUESTS = {
    "cfgtool-R-parse-error": (("cfg", cfg.Request.RELOAD_CONFIG), CsError.INVALID_PARAM),
    "cmapctl-d-missing": (("cmap", cmap.Request.DELETE), CsError.NOT_EXIST),
    "cmapctl-s-badchar": (("cmap", cmap.Request.SET), CsError.NAME_TOO_LONG),
    "cmapctl-s-ro": (("cmap", cmap.Request.SET), CsError.ACCESS),
    "cmapctl-s-shortkey": (("cmap", cmap.Request.SET), CsError.NAME_TOO_LONG),
    "quorumtool-e-toolow": (("votequorum", votequorum.Request.SETEXPECTED), CsError.INVALID_PARAM),
    "quorumtool-v-n-unknown": (("votequorum", votequorum.Request.SETVOTES), CsError.NAME_NOT_FOUND),
}
"""The request that the daemon rejected in each capture, and its error."""


def captured(name: str) -> tuple[list[str], str, str, int]:
    """Load a capture and return its command, stdout, stderr and exit status."""
    text = (VECTORS / f"{name}.txt").read_text()
    command, _, rest = text.partition("\n")
    rest, _, status = rest.rpartition("--- exit ")
    output, _, errors = rest.partition("--- stderr\n")
    words = shlex.split(command.removeprefix("$ "))
    start = next(path for path, word in enumerate(words) if word in TOOLS)
    return words[start:], output, errors, int(status)


def daemon_for_capture(name: str) -> SimulatedDaemon:
    """Return a fake daemon in the state that the real one had during the capture."""
    own = read_keys(captured(name)[1]) if name.startswith("cmapctl") else {}
    daemon = SimulatedDaemon(own or KEYS)
    words = set(name.split("-"))
    if words & {"down", "inquorate"}:
        daemon.members = (1,)
    if words & {"notrunning", "nonroot"}:
        daemon.injected_error = CsError.ACCESS if "nonroot" in words else CsError.LIBRARY
    if "groups" in words:
        daemon.groups = PROCESSES
    if "v2" in words:
        daemon.votes[1] = 2
    daemon.device = "qdevice" in words
    daemon.failing_requests = dict([FAILING_REQUESTS[name]] if name in FAILING_REQUESTS else [])
    return daemon


Run = Callable[[SimulatedDaemon, list[str]], tuple[str, str, int]]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run a tool against a fake daemon and return its stdout, stderr and exit status."""

    def run(daemon: SimulatedDaemon, command: list[str]) -> tuple[str, str, int]:
        monkeypatch.setattr(service, "connect", daemon.connect)
        tool = import_module(TOOLS[command[0]])
        try:
            status = tool.run(command[1:])
        except SystemExit as exit_info:
            status = exit_info.code
        streams = capsys.readouterr()
        return streams.out, streams.err, status

    return run


@in_one_test(
    "name", sorted(path.stem for path in VECTORS.glob("*.txt") if "keygen" not in path.stem)
)
def test_output_matches_original_tool(name: str, run: Run) -> None:
    command, *expected = captured(name)
    output, errors, status = run(daemon_for_capture(name), command)
    assert [VOLATILE_FIELDS.sub(r"\1", output), errors, status] == [
        VOLATILE_FIELDS.sub(r"\1", expected[0]),
        *expected[1:],
    ]


@pytest.mark.parametrize("name", sorted(path.stem for path in VECTORS.glob("keygen-*.txt")))
def test_keygen_output_matches_original_tool(name: str, run: Run, tmp_path: Path) -> None:
    command, output, errors, status = captured(name)
    here = [text.replace("/etc/corosync", str(tmp_path)) for text in (*command, output, errors)]
    *command, output, errors = here
    assert run(SimulatedDaemon({}), command) == (output, errors, status)
    files = [path for path in tmp_path.iterdir() if path.stat().st_mode & 0o777 == 0o400]
    assert len(files) == (status == 0)


def test_keygen_keeps_existing_key_unless_forced(run: Run, tmp_path: Path) -> None:
    key = tmp_path / "authkey"
    key.write_bytes(b"old")
    command = ["corosync-keygen", "-k", str(key)]
    assert run(SimulatedDaemon({}), command)[2] == 2
    assert key.read_bytes() == b"old"
    assert run(SimulatedDaemon({}), [*command, "--force"])[2] == 0
    assert len(key.read_bytes()) == 256


def test_keygen_writes_no_key_if_random_source_is_short(run: Run, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(bytes(100))
    command = ["corosync-keygen", "-k", str(tmp_path / "key"), "-r", str(tmp_path / "source")]
    assert run(SimulatedDaemon({}), command)[2] == 1
    assert not (tmp_path / "key").exists()


# -- error reporting -------------------------------------------------------------------------------


@in_one_test(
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
def test_rejected_request_prints_error_and_exits_with_1(
    line: str, service_name: str, request_id: int, printed: str, run: Run
) -> None:
    daemon = SimulatedDaemon(KEYS, failing_requests={(service_name, request_id): CsError.BUSY})
    output, errors, status = run(daemon, line.split())
    assert (output, status) == (printed, 1)
    assert errors


def test_cmapctl_rejects_malformed_integers(run: Run) -> None:
    for text in ("0x10", "10k", "1_0", " 7", ""):
        output = run(SimulatedDaemon(KEYS), ["corosync-cmapctl", "-s", "my.key", "u32", text])
        assert output == ("", f"{text} is not valid u32 integer\n", 1)


def test_cmapctl_load_continues_after_invalid_line(run: Run, tmp_path: Path) -> None:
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


def test_cmapctl_retries_while_daemon_is_starting(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon = SimulatedDaemon(KEYS, injected_error=CsError.TRY_AGAIN)

    def start(seconds: float) -> None:
        assert seconds == service.PAUSE_SECONDS
        daemon.injected_error = None

    monkeypatch.setattr("unisono.engine.client.sync.retry.sleep", start)
    expected = ("totem.version (u32) = 2\n", "", 0)
    assert run(daemon, ["corosync-cmapctl", "-g", "totem.version"]) == expected


# -- compatibility with pcs and crmsh --------------------------------------------------------------


def read_as_pcs(text: str) -> dict[str, Any]:
    """Parse the output of `corosync-quorumtool -s -p` in the same way as pcs."""
    fields: dict[str, Any] = {"members": [], "devices": []}
    is_table = False
    for line in map(str.strip, text.splitlines()):
        words = line.split()
        if line == "Membership information":
            is_table = True
        elif not line or line.startswith(("-", "Nodeid")):
            continue
        elif not is_table:
            name, _, value = line.partition(":")
            fields[name.lower()] = value.strip()
        elif words[0] == "0":
            fields["devices"].append((words[2], int(words[1])))
        else:
            fields["members"].append((words[3], int(words[1]), words[4:] == ["(local)"]))
    return fields


@in_one_test("device", [False, True])
def test_pcs_can_parse_quorumtool_output(device: bool, run: Run) -> None:
    daemon = SimulatedDaemon(KEYS, device=device)
    output, errors, status = run(daemon, ["corosync-quorumtool", "-s", "-p"])
    fields = read_as_pcs(output)
    assert (errors, status, fields["quorate"]) == ("", 0, "Yes")
    assert int(fields["quorum"].split()[0]) == 2 + device
    assert fields["members"] == [("n1", 1, True), ("n2", 1, False), ("n3", 1, False)]
    assert fields["devices"] == [("Qdevice", 1)] * device


def test_crmsh_can_parse_links_votes_and_version(run: Run) -> None:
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


@in_one_test(
    ("line", "path", "expected"),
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
def test_json_output_contains_expected_values(
    line: str, path: tuple[Any, ...], expected: object, run: Run
) -> None:
    daemon = SimulatedDaemon(KEYS, members=(1, 2), groups=PROCESSES)
    output, errors, status = run(daemon, [*line.split(), "--json"])
    assert (errors, status) == ("", 0)
    found = json.loads(output)
    for part in path:
        found = found[part]
    assert found == expected


# -- link-tools ------------------------------------------------------------------------------------


def test_link_tools_replaces_only_its_own_symlinks(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "corosync-cmapctl").write_text("another program")
    (tmp_path / "corosync-cfgtool").symlink_to("/usr/sbin/corosync-cfgtool")
    (tmp_path / "corosync-cpgtool").symlink_to("/old/bin/unisono")
    assert links.run([str(tmp_path)]) == 1
    streams = capsys.readouterr()
    assert streams.err.count("not replaced") == 2
    assert "replaced (pointed to /old/bin/unisono)" in streams.out
    assert (tmp_path / "corosync-cmapctl").read_text() == "another program"
    assert (tmp_path / "corosync-cfgtool").readlink() == Path("/usr/sbin/corosync-cfgtool")
    (tmp_path / "agents").mkdir()
    assert links.run([str(tmp_path / "agents"), "fence_xvm"]) == 0
    assert [entry.name for entry in (tmp_path / "agents").iterdir()] == ["fence_xvm"]
    assert links.run([str(tmp_path), "fence_ipmi"]) == 1
    program = tmp_path / "corosync-quorumtool"
    result = subprocess.run([program, "-V"], check=True, capture_output=True, text=True)
    assert result.stdout.startswith("corosync-quorumtool version: ")


def test_key_iterator_can_be_closed_after_its_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After an output error, the traceback keeps the iterator alive beyond the connection."""
    monkeypatch.setattr(service, "connect", SimulatedDaemon(KEYS).connect)
    with CmapClient() as key_map:
        names = key_map.keys()
        assert next(names) in KEYS
    names.close()  # type: ignore[attr-defined]  # the iterator is a generator
