"""Tests of the packaged init script and systemd units."""

import re
import shutil
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path
from zipfile import ZipFile

import pytest

from unisono._daemon.daemon import STATUS_FAILURE, STATUS_NO_STATE_DIR, STATUS_RUNNING
from unisono._os.command import EXIT_REFUSED, EXIT_USAGE
from unisono._os.linux.listen_socket import parse_loopback
from unisono.ais.daemon import main as aisd
from unisono.ais.paths import AIS_RUN_DIR
from unisono.cli import main as umbrella
from unisono.cli import metrics
from unisono.fencing.core.schema import FencingSettings
from unisono.fencing.daemon import main as fenced
from unisono.fencing.paths import FENCED_RUN_DIR
from unisono.store.client.url import SYSTEM_MEMBER_SOCKET, member_socket
from unisono.store.commands.member import command as member_command

PACKAGING = Path(__file__).resolve().parents[3] / "packaging"
SCRIPT = PACKAGING / "init" / "unisono"
SECONDS_MAX = 40
PERMANENT_FAILURE_STATUSES = {STATUS_FAILURE, STATUS_NO_STATE_DIR, STATUS_RUNNING}
"""Exit statuses for which a restart is pointless until the administrator intervenes."""


class Script:
    """A runner for the init script that targets the test's own daemon."""

    def __init__(self, host):
        program = host.config.parent / "unisonod"
        program.write_text('#!/bin/sh\nexec "$@"\n')
        program.chmod(0o755)
        self.pid_file = host.instance / "unisonod.pid"
        self.environ = {
            "PATH": "/usr/bin:/bin:/usr/sbin:/sbin",
            "DAEMON": str(program),
            "OPTIONS": " ".join(host.command()),
            "PIDFILE": str(self.pid_file),
        }
        self.host = host

    def run(self, verb):
        result = subprocess.run(
            ["sh", str(SCRIPT), verb],
            env=self.environ,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        if verb in ("start", "restart") and self.pid_file.exists():
            self.host.adopt(self.pid)
        return result.returncode, result.stdout + result.stderr

    @property
    def pid(self):
        return int(self.pid_file.read_text())


@pytest.fixture
def script(host):
    # The script identifies the daemon by name, so put that name in the configuration path.
    home = host.config.parent / "unisonod.d"
    home.mkdir()
    host.config = host.config.rename(home / "corosync.conf")
    return Script(host)


@pytest.mark.long
def test_init_script_starts_restarts_reloads_and_stops_the_daemon(script):
    assert script.run("status") == (3, "unisonod is not running\n")
    status, output = script.run("start")
    assert status == 0
    assert "Members[1]: 1" in output
    first = script.pid
    assert script.run("status") == (0, "unisonod is running\n")
    assert script.run("start") == (0, "unisonod is running\n")
    assert script.run("restart")[0] == 0
    assert script.pid != first
    assert script.run("reload") == (0, "")
    assert script.run("status")[0] == 0
    assert script.run("stop") == (0, "")
    assert script.run("status")[0] == 3
    assert script.run("stop") == (0, "unisonod is not running\n")


def test_init_script_ignores_a_stale_pid_file(script):
    with subprocess.Popen(["sleep", "60"]) as bystander:
        script.pid_file.parent.mkdir()
        script.pid_file.write_text(f"{bystander.pid}\n")
        assert script.run("status") == (1, "unisonod is not running\n")
        assert script.run("stop")[0] == 0
        assert script.run("reload")[0] == 7
        assert bystander.poll() is None
        bystander.kill()


@pytest.mark.long
def test_init_script_reports_startup_errors(script):
    script.host.config.write_text("totem {\n    version: 3\n}\n")
    status, output = script.run("start")
    assert status == 1
    assert "totem.version" in output


def test_init_script_prints_usage_for_an_unknown_action():
    result = subprocess.run(
        ["sh", str(SCRIPT), "dance"], capture_output=True, text=True, timeout=10
    )
    assert result.returncode == 2
    assert "usage" in result.stderr


def read_unit(name):
    unit = ConfigParser(interpolation=None, strict=False)  # units repeat some keys deliberately
    unit.optionxform = str
    unit.read(PACKAGING / "systemd" / name)
    return unit


def statuses_without_restart(service):
    return {int(number) for number in service["RestartPreventExitStatus"].split()}


def test_ring_unit_matches_the_daemon():
    service = read_unit("unisono.service")["Service"]
    assert service["Type"] == "notify"
    assert service["ExecStart"].endswith("unisonod -f")
    assert float(service["WatchdogSec"]) > 0
    # Without this capability SO_RCVBUFFORCE fails and the socket buffers stay small.
    assert "CAP_NET_ADMIN" in service["CapabilityBoundingSet"].split()
    # Real-time priority needs both.
    assert "CAP_SYS_NICE" in service["CapabilityBoundingSet"].split()
    assert "RestrictRealtime" not in service


def test_packages_give_the_ring_and_its_clients_one_weight():
    debian = PACKAGING.parent / "debian"
    for name in ("cpu-weight.conf", debian / "systemd" / "10-unisono.conf"):
        service = read_unit(name)["Service"]
        assert (service["Slice"], service["CPUWeight"]) == ("-.slice", "1000")
    installed = (debian / "unisono.install").read_text()
    units = re.findall(r"cpu-weight.conf usr/lib/systemd/system/unisono(.*)\.service\.d", installed)
    assert units == ["", "-aisd", "-fenced", "-fenced@", "-member"]


def test_units_for_any_kernel_leave_the_cpu_controller_off():
    """With CONFIG_RT_GROUP_SCHED, it would cost the ring and sbd their real-time priority."""
    for unit in (*(PACKAGING / "systemd").glob("*.service"), "corosync-drop-in.conf"):
        assert not {"CPUWeight", "CPUQuota"} & set(read_unit(unit)["Service"]), unit


def test_ring_daemon_is_never_restarted_automatically():
    """A restart stops sbd cleanly, so a node that its peers consider fenced would not be reset."""
    packaged = PACKAGING.parent / "debian" / "systemd" / "10-unisono.conf"
    for name in ("unisono.service", "corosync-drop-in.conf", packaged):
        assert read_unit(name)["Service"]["Restart"] == "no", name


CLIENT = """\
import os
from pathlib import Path
from unisono._base.ids import Pid
from unisono._base.ids import Credentials
from unisono.engine.ipc.directory import ConnectionDirectory, sweep
for is_dead in (False, True):
    made = ConnectionDirectory(Credentials(Pid(1), 65534, 65534), 3)
    path = Path(made.path)
    (path / "qb-request-cpg-data").touch()
    os.chown(path / "qb-request-cpg-data", 65534, 65534)
    made.hand_over((65534, 65534))
    if is_dead:
        path = path.rename(str(path).replace(f"qb-{os.getpid()}-", "qb-999999999-"))
        sweep()
    else:
        made.remove()
    print(path.exists())
"""


@pytest.mark.root
def test_unit_capabilities_allow_removing_client_files():
    unit = read_unit("unisono.service")["Service"]["CapabilityBoundingSet"].lower()
    capabilities = ",".join(
        ["-all", *(f"+{capability.removeprefix('cap_')}" for capability in unit.split())]
    )
    command = [
        "setpriv",
        "--no-new-privs",
        "--bounding-set",
        capabilities,
        sys.executable,
        "-c",
        CLIENT,
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (result.stdout, result.stderr) == ("False\nFalse\n", "")


def test_all_referenced_units_exist():
    unit_names = {path.name for path in (PACKAGING / "systemd").iterdir()}
    for name in unit_names:
        text = (PACKAGING / "systemd" / name).read_text()
        assert {*re.findall(r"unisono[\w-]*\.service", text)} <= unit_names, name
    for page in (PACKAGING.parent / "docs" / "how-to").glob("*.md"):
        for pattern in re.findall(r"unisono/systemd/(\S+\.service)", page.read_text()):
            assert any((PACKAGING / "systemd").glob(pattern)), page.name
    for file in (PACKAGING.parent / "src" / "unisono").rglob("*.py"):  # units named in messages
        units = re.findall(r"(?:systemctl [a-z-]+|journalctl -u) (unisono[\w-]*)", file.read_text())
        assert {f"{unit}.service" for unit in units} <= unit_names, file


def test_fenced_unit_matches_the_daemon():
    service = read_unit("unisono-fenced.service")["Service"]
    program, *options = service["ExecStart"].split()
    assert (program, service["Type"]) == (fenced.NAME, "notify")
    given = fenced.build_parser().parse_args(options)
    run_dir = Path("/run", service["RuntimeDirectory"])
    assert given.foreground and Path(given.pid_file).parent == run_dir == FENCED_RUN_DIR
    assert FencingSettings.__dataclass_fields__["state_dir"].default == str(
        Path("/var/lib", service["StateDirectory"])
    )
    assert statuses_without_restart(service) == PERMANENT_FAILURE_STATUSES


def test_template_differs_from_the_fenced_unit_only_in_its_paths():
    def read(name):
        lines = (PACKAGING / "systemd" / name).read_text().splitlines()
        return [line for line in lines if not line.startswith(("#", "Description="))]

    config, instance = "-f /etc/fence_virt.d/%i.conf", "--instance /var/lib/unisono-fenced-%i"
    pairs = zip(read("unisono-fenced.service"), read("unisono-fenced@.service"), strict=True)
    assert [ours for main, ours in pairs if main != ours] == [
        "ConditionPathExists=/etc/fence_virt.d/%i.conf",
        f"ExecStartPre=-+unisono-fenced --protect-keys --install-hook {config} {instance}",
        f"ExecStart=unisono-fenced -F {config} {instance}",
        f"ExecReload=unisono-fenced -t {config}",
        "StateDirectory=unisono-fenced-%i",
        "StateDirectoryMode=0755",
    ]


def test_ais_unit_matches_the_daemon_and_its_user():
    service = read_unit("unisono-aisd.service")["Service"]
    program, *options = service["ExecStart"].split()
    assert (program, service["Type"]) == (aisd.NAME, "notify")
    assert aisd.build_parser().parse_args(options).foreground
    assert Path("/run", service["RuntimeDirectory"]) == AIS_RUN_DIR
    users = (PACKAGING / "sysusers" / "unisono-aisd.conf").read_text().splitlines()
    assert [line.split()[:2] for line in users if line[:1] != "#"] == [["u", service["User"]]]
    assert statuses_without_restart(service) == PERMANENT_FAILURE_STATUSES


def test_member_unit_matches_the_command_and_its_user():
    service = read_unit("unisono-member.service")["Service"]
    text = (PACKAGING / "systemd" / "unisono-member.service").read_text()
    options = member_command.parse([], dict(re.findall("(?m)^Environment=(.+?)=(.+)", text)))
    assert (service["ExecStart"], service["Type"]) == ("unisono member", "notify")
    assert statuses_without_restart(service) == {EXIT_USAGE, EXIT_REFUSED}
    assert options.data_dir == Path("/var/lib", service["StateDirectory"])
    assert options.serve == [f"unix:{SYSTEM_MEMBER_SOCKET}"]
    assert member_socket(None, options.namespace) == SYSTEM_MEMBER_SOCKET
    assert SYSTEM_MEMBER_SOCKET.parent == Path("/run", service["RuntimeDirectory"])
    users = (PACKAGING / "sysusers" / "unisono-member.conf").read_text().splitlines()
    assert [line.split()[:2] for line in users if line[:1] != "#"] == [["u", service["User"]]]


@pytest.mark.parametrize(
    ("settings", "uses_daemon"),
    [
        ({}, True),
        ({"SIZE": "3", "KEY_FILE": "key", "ALLOW_GROUP": "shop"}, True),
        ({"PEERS": "one:7000,two:7000", "KEY_FILE": "key"}, False),
        ({"DAEMON": "false"}, False),
        ({"NAME": "shop"}, None),
    ],
)
def test_member_unit_has_its_own_ring_only_on_request(settings, uses_daemon):
    """Otherwise each node of a cluster would have a store of its own."""
    text = (PACKAGING / "systemd" / "unisono-member.service").read_text()
    environment = dict(re.findall("(?m)^Environment=(.+?)=(.+)", text))
    environment |= {f"UNISONO_MEMBER_{name}": value for name, value in settings.items()}
    if uses_daemon is None:
        with pytest.raises(SystemExit, match=str(EXIT_USAGE)):
            member_command.parse([], environment)
    else:
        assert bool(member_command.parse([], environment).daemon) == uses_daemon


def test_metrics_unit_matches_the_command_and_its_user():
    service = read_unit("unisono-metrics.service")["Service"]
    program, command, option, listen = service["ExecStart"].split()
    assert (program, command) == ("unisono", "metrics")
    assert command in umbrella.COMMANDS
    name, _, address = service["Environment"].partition("=")
    assert listen == f"${{{name}}}"
    given = metrics.parser().parse_args([option, address])
    assert parse_loopback(given.listen) == ("127.0.0.1", 9166)
    # The daemon's abstract socket is not visible from another network namespace.
    assert "PrivateNetwork" not in service
    assert "AF_UNIX" in service["RestrictAddressFamilies"].split()
    users = (PACKAGING / "sysusers" / "unisono-metrics.conf").read_text().splitlines()
    assert [line.split()[:2] for line in users if line[:1] != "#"] == [["u", service["User"]]]


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_units_pass_systemd_analyze_verify(tmp_path):
    for unit in (PACKAGING / "systemd").glob("*.service"):
        # The executable is not installed here, which would cause a warning.
        text = re.sub(r"(?m)^(Exec\w+=)[^ ]+", r"\1/bin/true", unit.read_text())
        (tmp_path / unit.name).write_text(text)
    result = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", *tmp_path.iterdir()],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
    )
    assert (result.returncode, result.stdout + result.stderr) == (0, "")


@pytest.mark.long
def test_wheel_contains_units_manuals_and_completion(tmp_path):
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "-w"]
    subprocess.run([*command, tmp_path, PACKAGING.parent], check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    data = "data/share/"
    shared = {name.partition(data)[2] for name in ZipFile(wheel).namelist() if data in name}
    assert shared >= {
        "bash-completion/completions/unisono",
        "man/man1/unisono.1",
        "man/man8/unisonod.8",
        "unisono/init/unisono",
        "unisono/systemd/unisono.service",
        "unisono/sysusers/unisono-metrics.conf",
    }
