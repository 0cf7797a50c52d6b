"""`unisono dev demo fence`: power off a hung VM, and refuse to vouch for one that is out of reach.

The guests are children of the demo, so the kernel tells it whether they are running. It never has
to take the daemon's word for it.
"""

import secrets
import shutil
import signal
import socket
import sys
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

from unisono._base.errors import UnisonoError
from unisono.cli.demo.local_cluster import ChildProcess, free_network
from unisono.cli.demo.scenario import Scenario
from unisono.fencing.wire.protocol import FAIL, SUCCESS

AGENT: Final = "unisono-fence-virt"
QEMU_PROGRAMS: Final = ("qemu-system-x86_64", "qemu-system-aarch64", "qemu-kvm")


def run(scenario: Scenario) -> None:
    """Run the demo."""
    here, elsewhere = scenario.directory / "guests", scenario.directory / "other-host"
    qemu = next(filter(None, map(shutil.which, QEMU_PROGRAMS)), None)
    if qemu:
        scenario.step(f"Start three diskless guests with {Path(qemu).name}")
    else:
        scenario.step("QEMU is not installed: start three stand-in processes that speak QMP")
    # The daemon also looks for VMs in the process table, so names must be unique on this host.
    suffix = secrets.token_hex(3)
    web = _start_guest(scenario, qemu, f"web-{suffix}", here)
    db = _start_guest(scenario, qemu, f"db-{suffix}", here)
    mail = _start_guest(scenario, qemu, f"mail-{suffix}", elsewhere)

    scenario.step("Start unisono-fenced, which is given the monitors of web and db, but not mail")
    daemon, options = _start_daemon(scenario, here)
    agent = partial(_run_agent, scenario, options)
    scenario.check("the host answers the fence agent", agent("-o", "list") == SUCCESS)

    scenario.step("web hangs (SIGSTOP) and ignores its monitor, so the daemon has to kill it")
    web.send_signal(signal.SIGSTOP)
    status = agent("-o", "off", "-n", web.name)
    is_gone = not web.pid
    scenario.show(_last_request(daemon))
    scenario.check("the agent reports success", status == SUCCESS)
    scenario.check("by then, the process of web had exited", is_gone)
    scenario.check("db is still running", db.pid)

    scenario.step("The daemon cannot find mail, but that does not prove that it is off")
    statuses = [agent("-o", action, "-n", mail.name) for action in ("status", "off")]
    scenario.show(_last_request(daemon))
    scenario.check('both requests fail instead of reporting "off"', statuses == [FAIL, FAIL])
    scenario.check("mail is indeed still running", mail.pid)


def _start_guest(scenario: Scenario, qemu: str | None, name: str, sockets: Path) -> ChildProcess:
    sockets.mkdir(exist_ok=True)
    monitor = sockets / f"{name}.qmp"
    program = _guest_program(qemu, scenario.directory / f"qemu-stand-in-{name}")
    identity = ["-name", name, "-uuid", str(uuid4()), "-qmp", f"unix:{monitor},server=on,wait=off"]
    guest = ChildProcess(name, [*program, *identity], scenario.directory / f"{name}.log")
    scenario.start(guest)
    guest.wait_until(monitor.exists, "open its monitor")
    scenario.show(f"{name} is process {guest.pid}")
    return guest


def _guest_program(qemu: str | None, link: Path) -> list[str]:
    if qemu:
        machine = "virt" if "aarch64" in qemu else "accel=tcg"
        return [qemu, "-machine", machine, "-m", "16", "-nodefaults", "-display", "none"]
    link.symlink_to(sys.executable)  # the daemon accepts only a program that is named like QEMU
    return [str(link), "-I", "-S", str(Path(__file__).with_name("stand_in_guest.py"))]


def _start_daemon(scenario: Scenario, sockets: Path) -> tuple[ChildProcess, list[str]]:
    """Configure and start the daemon. Return it and the agent options that reach it."""
    directory, address = scenario.directory, f"{free_network(1)}1"
    with socket.create_server((address, 0)) as probe:
        port = str(probe.getsockname()[1])
    config, key = directory / "fence_virt.conf", directory / "fence_xvm.key"
    result = scenario.execute(
        "unisono-fenced", "-c", "-f", config, "--key-file", key, "--backend", "qmp",
        "--uri", sockets, "--listener", "tcp", "--address", address, "--port", port,
    )  # fmt: skip
    if result.returncode:
        raise UnisonoError(result.stderr.strip())
    with config.open("a") as file:
        file.write('logging {\n\tto_syslog = "no";\n\tto_stderr = "yes";\n}\n')
    command: list[str | Path] = ["unisono-fenced", "-F", "-f", config, "--instance", directory]
    daemon = ChildProcess("unisono-fenced", command, directory / "fenced.log")
    scenario.start(daemon)
    daemon.wait_until(lambda: "Serving" in daemon.log.read_text(), "start serving")
    return daemon, ["-T", address, "-p", port, "-k", str(key)]


def _run_agent(scenario: Scenario, options: list[str], *request: str) -> int:
    scenario.show(f"$ {AGENT} {' '.join(request)}")
    result = scenario.execute(AGENT, *options, *request)
    scenario.show(result.stdout + result.stderr)
    return result.returncode


def _last_request(daemon: ChildProcess) -> str:
    _, found, rest = daemon.log_tail().rpartition(" requested ")
    return f"daemon: {rest.splitlines()[0]}" if found else ""
