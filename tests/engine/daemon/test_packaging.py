"""What packages install: the init script at work, and the unit against the daemon's promises."""

import re
import shutil
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path
from zipfile import ZipFile

import pytest

from unisono._cli import main as umbrella
from unisono._cli.metrics import command as metrics_command
from unisono._client.discovery import AIS_RUN_DIR, FENCED_RUN_DIR
from unisono._fencing.core.settings import FencingSettings
from unisono._fencing.daemon import main as fenced
from unisono._linux.listen_socket import read_loopback
from unisono._runtime.daemon import STATUS_BAD, STATUS_NO_STATE_DIR, STATUS_RUNNING
from unisono.ais._daemon import main as aisd

PACKAGING = Path(__file__).resolve().parents[3] / "packaging"
SCRIPT = PACKAGING / "init" / "unisono"
SECONDS_MAX = 40
STATUSES_TO_MEND = {STATUS_BAD, STATUS_NO_STATE_DIR, STATUS_RUNNING}
"""Of a daemon that starts only when the administrator has changed something."""


class Script:
    """The init script, for a daemon of the test's own."""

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
        ran = subprocess.run(
            ["sh", str(SCRIPT), verb],
            env=self.environ,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        if verb in ("start", "restart") and self.pid_file.exists():
            self.host.started.append(self.pid)
        return ran.returncode, ran.stdout + ran.stderr

    @property
    def pid(self):
        return int(self.pid_file.read_text())


@pytest.fixture
def script(host):
    # The daemon is recognised by its name, which here stands in the path of its configuration.
    home = host.config.parent / "unisonod.d"
    home.mkdir()
    host.config = host.config.rename(home / "corosync.conf")
    return Script(host)


@pytest.mark.long
def test_script_when_used_through_a_life_then_each_step_tells_the_truth(script):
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


def test_script_when_the_pid_file_is_stale_then_nobody_else_is_ended(script):
    with subprocess.Popen(["sleep", "60"]) as bystander:
        script.pid_file.parent.mkdir()
        script.pid_file.write_text(f"{bystander.pid}\n")
        assert script.run("status") == (1, "unisonod is not running\n")
        assert script.run("stop")[0] == 0
        assert script.run("reload")[0] == 7
        assert bystander.poll() is None
        bystander.kill()


def test_script_when_the_daemon_does_not_start_then_says_why(script):
    script.host.config.write_text("totem {\n    version: 3\n}\n")
    status, output = script.run("start")
    assert status == 1
    assert "totem.version" in output


def test_script_when_asked_for_nonsense_then_usage():
    ran = subprocess.run(["sh", str(SCRIPT), "dance"], capture_output=True, text=True, timeout=10)
    assert ran.returncode == 2
    assert "usage" in ran.stderr


def read_unit(name):
    unit = ConfigParser(interpolation=None, strict=False)  # some keys are written twice on purpose
    unit.optionxform = str
    unit.read(PACKAGING / "systemd" / name)
    return unit


def statuses_without_restart(service):
    return {int(number) for number in service["RestartPreventExitStatus"].split()}


def test_unit_when_read_then_it_fits_the_daemon():
    service = read_unit("unisono.service")["Service"]
    assert service["Type"] == "notify"
    assert service["ExecStart"].endswith("unisonod -f")
    assert float(service["WatchdogSec"]) > 0
    # Else SO_RCVBUFFORCE is refused, and the ring has the small buffers of the kernel's default.
    assert "CAP_NET_ADMIN" in service["CapabilityBoundingSet"].split()


def test_ring_daemon_is_never_restarted_automatically():
    """A restart stops sbd cleanly, so a node that its peers consider fenced would not be reset."""
    assert read_unit("unisono.service")["Service"]["Restart"] == "no"


CLIENT = """\
import os
from pathlib import Path
from unisono._base.ids import Pid
from unisono._base.ipc_interface import Credentials
from unisono._engine.ipc.directory import ConnectionDirectory, sweep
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
def test_unit_when_a_client_of_another_user_ends_then_its_rights_suffice_to_free_the_memory():
    unit = read_unit("unisono.service")["Service"]["CapabilityBoundingSet"].lower()
    rights = ",".join(["-all", *(f"+{right.removeprefix('cap_')}" for right in unit.split())])
    command = ["setpriv", "--no-new-privs", "--bounding-set", rights, sys.executable, "-c", CLIENT]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (ran.stdout, ran.stderr) == ("False\nFalse\n", "")


def test_units_when_they_name_ours_then_those_are_there():
    there = {path.name for path in (PACKAGING / "systemd").iterdir()}
    for name in there:
        text = (PACKAGING / "systemd" / name).read_text()
        assert {*re.findall(r"unisono[\w-]*\.service", text)} <= there, name
    for page in (PACKAGING.parent / "docs" / "how-to").glob("*.md"):
        assert {*re.findall(r"unisono/systemd/(\S+\.service)", page.read_text())} <= there, (
            page.name
        )
    for file in (PACKAGING.parent / "src" / "unisono").rglob("*.py"):  # what commands advise
        units = re.findall(r"(?:systemctl [a-z-]+|journalctl -u) (unisono[\w-]*)", file.read_text())
        assert {f"{unit}.service" for unit in units} <= there, file


def test_fenced_unit_when_read_then_it_fits_the_daemon():
    service = read_unit("unisono-fenced.service")["Service"]
    program, *options = service["ExecStart"].split()
    assert (program, service["Type"]) == (fenced.NAME, "notify")
    given = fenced.build_parser().parse_args(options)
    run_dir = Path("/run", service["RuntimeDirectory"])
    assert given.foreground and Path(given.pid_file).parent == run_dir == FENCED_RUN_DIR
    assert FencingSettings.__dataclass_fields__["state_dir"].default == str(
        Path("/var/lib", service["StateDirectory"])
    )
    assert statuses_without_restart(service) == STATUSES_TO_MEND


def test_ais_unit_when_read_then_it_fits_the_daemon_and_its_user():
    service = read_unit("unisono-aisd.service")["Service"]
    program, *options = service["ExecStart"].split()
    assert (program, service["Type"]) == (aisd.NAME, "notify")
    assert aisd.build_parser().parse_args(options).foreground
    assert Path("/run", service["RuntimeDirectory"]) == AIS_RUN_DIR
    users = (PACKAGING / "sysusers" / "unisono-aisd.conf").read_text().splitlines()
    assert [line.split()[:2] for line in users if line[:1] != "#"] == [["u", service["User"]]]
    assert statuses_without_restart(service) == STATUSES_TO_MEND


def test_metrics_unit_when_read_then_it_fits_the_command_and_its_user():
    service = read_unit("unisono-metrics.service")["Service"]
    program, command, option, listen = service["ExecStart"].split()
    assert (program, command) == ("unisono", "metrics")
    assert command in umbrella.COMMANDS
    name, _, address = service["Environment"].partition("=")
    assert listen == f"${{{name}}}"
    given = metrics_command.parser().parse_args([option, address])
    assert read_loopback(given.listen) == ("127.0.0.1", 9166)
    # The daemon's socket has an abstract name, which another network namespace does not see.
    assert "PrivateNetwork" not in service
    assert "AF_UNIX" in service["RestrictAddressFamilies"].split()
    users = (PACKAGING / "sysusers" / "unisono-metrics.conf").read_text().splitlines()
    assert [line.split()[:2] for line in users if line[:1] != "#"] == [["u", service["User"]]]


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
@pytest.mark.parametrize(
    "name",
    [
        "unisono.service",
        "unisono-fenced.service",
        "unisono-metrics.service",
        "unisono-aisd.service",
    ],
)
def test_unit_when_systemd_reads_it_then_it_has_nothing_to_say(name, tmp_path):
    # What it starts is not installed here, and that would be said.
    text = (PACKAGING / "systemd" / name).read_text()
    (tmp_path / name).write_text(re.sub("(?m)^(ExecStart=)[^ ]+", r"\1/bin/true", text))
    ran = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", tmp_path / name],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
    )
    assert (ran.returncode, ran.stdout + ran.stderr) == (0, "")


@pytest.mark.long
def test_wheel_when_built_then_it_has_units_manuals_and_completion(tmp_path):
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
