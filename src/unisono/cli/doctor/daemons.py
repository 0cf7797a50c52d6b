"""Determine the condition of each daemon, including one that does not report its status.

`check_daemon` reads the status of a daemon and passes it to the rules. For unisonod, it first waits
for fresh reports from the peers. If there is no status, it finds out whether the daemon is hung,
starting, stopped or not configured, and whether it could start. The checks of this host need no
answer from unisonod, and then rely on its configuration file instead.
"""

from __future__ import annotations

import errno
import os
import pwd
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from unisono._base.conditions import NEEDS_ROOT_TAG, Code, Condition, condition_of
from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConfigError,
    ConnectionLost,
    CsError,
    UnisonoError,
    WireError,
)
from unisono._daemon.host import LocalHost, SystemResolver
from unisono._daemon.instance import Instance
from unisono._os.command import find_program
from unisono._os.linux.endpoint import Endpoint
from unisono._os.linux.process import lock_holder
from unisono._os.text_file import read_text
from unisono.ais import blocking
from unisono.ais.commands.command import list_objects
from unisono.ais.paths import ais_status_endpoint
from unisono.cli.doctor import process_rules, setup_rules
from unisono.cli.doctor.evidence import Evidence
from unisono.cli.doctor.host_network import inspect_network
from unisono.cli.doctor.network_rules import check_network
from unisono.cli.doctor.process_rules import process_name
from unisono.cli.doctor.processor_waits import check_waits
from unisono.cli.doctor.report import Cause, Commands, Finding, Report, State, find_tool, query
from unisono.cli.doctor.ring_rules import RECENT_MINUTES, examine, is_reforming
from unisono.cli.doctor.service_rules import examine_ais, examine_fencing
from unisono.cli.doctor.unit_rules import (
    check_managers,
    check_units,
    read_units,
    ring_unit,
    uses_sbd,
)
from unisono.cli.host_services import AIS_CONFIG_FILE
from unisono.engine.client.daemon_status import check_ring_status, find_process, read_status
from unisono.engine.client.discovery import (
    connect_stream,
    libqb_endpoint,
    status_endpoint,
    stream_endpoint,
)
from unisono.engine.client.sync.node import connect
from unisono.engine.commands.local_config import configuration_file
from unisono.engine.config.load import LoadedConfig, load
from unisono.engine.node_setup import describe_setup, find_storage_problems
from unisono.fencing.paths import FENCED_PID_FILES, FENCED_STATE_DIR, fenced_endpoint
from unisono.replication.status import report as report_condition

if TYPE_CHECKING:
    from unisono.engine.status import Status

REPORT_POLL_SECONDS: Final = 0.1
ABSENT_WAIT_SECONDS: Final = 1.0
"""How long to wait for nodes whose links are down, which may still get an answer through."""
REPORT_SECONDS_MAX: Final = 3.0
PROBE_SECONDS: Final = 5.0
"""Time limit for a test request to unisono-aisd."""
HYPERVISOR_CHECK_SECONDS: Final = 30.0
"""Time limit for unisono-fenced to test its hypervisors, which it gives 5 s to respond."""
HYPERVISOR_POLL_SECONDS: Final = 0.05
CHECK_TIMEOUT_SECONDS: Final = 60
"""Time limit for checking a configuration file, which may block on name resolution."""
WARNING_TAG: Final = " (warning)"
"""Ends each line that a daemon's `-t` option prints and that is no error."""
UNITS_DIRECTORY: Final = Path("/etc/systemd/system")
VIRTD_PACKAGE: Final = Path("/var/lib/dpkg/info/fence-virtd.list")
"""Exists for as long as the package's configuration file does, even after `apt remove`."""
RUNS_COROSYNC: Final = Finding(
    "This node is running Corosync, not unisonod",
    "Use Corosync's tools instead: `corosync-quorumtool`, `corosync-cfgtool -s`",
)
_NEEDS_PRIVILEGES: Final = "Run `unisono doctor` as root, or as the user that started the daemon"


class Daemon(NamedTuple):
    """How to find and examine one kind of daemon."""

    name: str
    unit: str
    config_option: str
    config_file: Callable[[], Path]
    """Returns the system-wide configuration file."""
    pid_files: tuple[str, ...]
    """The possible PID files of the system-wide daemon."""
    examine: Callable[[Commands, float], Report]
    """Analyses the status over a number of minutes. Raises UnisonoError if there is no status."""
    endpoint: Callable[[Path | None], Endpoint]
    """Returns a socket of an instance, to which a connection wakes the daemon."""


def check_daemon(
    daemon: Daemon,
    instance: Path | None,
    config: Path | None = None,
    minutes: float = RECENT_MINUTES,
) -> Report:
    """Return the condition of a daemon. Passing `config` implies that it should be running."""
    commands = Commands(daemon.name, daemon.unit, instance)
    try:
        try:
            report = daemon.examine(commands, minutes)
            return _extend(report, *check_waits(commands, daemon.endpoint(instance)))
        except ConnectionLost:
            report = _check_absent(daemon, commands, config)
    except (UnisonoError, OSError) as error:
        report = _explain_failure(commands, error)
    except (KeyError, TypeError):
        text = f"{daemon.name} reports its status in an unknown format"
        remedy = f"If it was upgraded, {commands.restart}"
        report = Report(State.UNKNOWN, [Finding(text, remedy)])
    if daemon.name != RING.name or report.state is State.NOT_CONFIGURED:
        return report
    return _check_without_status(
        daemon, report, instance, config or _default_file(daemon, instance)
    )


def check_ring(instance: Path | None, config: Path | None, minutes: float) -> Report:
    """Return the condition of unisonod and, unless it is an `instance`, of its systemd unit."""
    try:
        units = {} if instance else read_units()
    except UnisonoError as error:
        report = check_daemon(RING, instance, config, minutes)
        return report._replace(notes=[*report.notes, f"the unit was not checked: {error}"])
    # Starting the wrong one of the two units would stop the other, and Pacemaker with it.
    examine_ring = partial(_examine_ring, has_sbd=uses_sbd(units))
    daemon = RING._replace(unit=ring_unit(units), examine=examine_ring)
    return _extend(check_daemon(daemon, instance, config, minutes), list(check_units(units)))


def find_ring_process(instance: Path | None) -> int:
    """Return the PID of unisonod, or 0 if it is not running or not visible."""
    try:
        return find_process(status_endpoint(instance))
    except UnisonoError:
        return lock_holder(str(Instance(instance).pid_file)) or 0


def _default_file(daemon: Daemon, instance: Path | None) -> Path:
    return instance / daemon.config_file().name if instance else daemon.config_file()


def _extend(report: Report, findings: Sequence[Finding], notes: Sequence[str] = ()) -> Report:
    is_worse = findings and report.state in (State.HEALTHY, State.RECOVERED)
    state = State.DEGRADED if is_worse else report.state
    return Report(state, [*report.findings, *findings], [*report.notes, *notes])


# -- daemons that respond --------------------------------------------------------------------------


def _examine_ring(commands: Commands, minutes: float, *, has_sbd: bool = False) -> Report:
    instance, asked_at = commands.instance, time.monotonic()
    network = inspect_network(read_ring_status(instance))
    status, pid = await_reports(instance, asked_at), find_ring_process(instance)
    notes = []
    if pid != status.get("daemon", {}).get("pid"):
        pid = 0
        notes.append("its process could not be checked (it is in another PID namespace)")
    if "self_check" not in status:
        notes.append("it did not report whether it could start again; run `unisonod -t`")
    report = examine(status, commands, minutes, network, pid)
    unsafe = [] if instance else list(check_managers(status, notes, has_sbd=has_sbd))
    return _extend(report, unsafe, notes)


def await_reports(instance: Path | None, asked_at: float) -> Status:
    """Return the status once the peers have answered, or have had the time to.

    Also wait for a check of the daemon's files that began after the monotonic time `asked_at`.

    Raises:
        UnisonoError: If the daemon is unreachable or does not respond.
    """
    start = time.monotonic()
    while True:
        status, now = read_ring_status(instance), time.monotonic()
        is_ready = _is_complete(status, now - start) and _is_checked(status, now - asked_at)
        if is_ready or now - start >= REPORT_SECONDS_MAX:
            return status
        time.sleep(REPORT_POLL_SECONDS)


def read_ring_status(instance: Path | None) -> Status:
    """Return the current status. This makes the daemon query its peers and check its files."""
    try:
        return cast("Status", check_ring_status(read_status(status_endpoint(instance))))
    except (ConnectionLost, WireError):
        # The daemon is absent or busy, or denies access. The stream protocol says which.
        with connect(instance, protocol="stream") as node:
            return cast("Status", node.status(diagnosis=True))


def _is_checked(status: Status, seconds: float) -> bool:
    check = status.get("self_check")
    return check is None or (not check["is_pending"] and check["age_ms"] <= 1_000 * seconds)


def _is_complete(status: Status, seconds: float) -> bool:
    if "diagnosis" not in status:
        return True
    if is_reforming(status):
        return False
    matrix = status["diagnosis"]["matrix"]
    answered = {row["node"] for row in matrix if row["age_ms"] <= 1_000 * seconds}
    peers = status.get("daemon", {}).get("transport", {}).get("peers", ())
    missing = [peer for peer in peers if peer["node"] not in answered]
    if seconds >= ABSENT_WAIT_SECONDS:
        is_mixed = not status.get("all_unisono")  # Corosync never answers
        return is_mixed or not any(link["up"] for peer in missing for link in peer["links"])
    return not missing


def _examine_ais(commands: Commands, _minutes: float) -> Report:
    """Analyse the status and send a request, because the daemon notices hung peers only later."""
    instance = commands.instance
    report = examine_ais(read_status(ais_status_endpoint(instance)), commands)
    if report.state is State.NOT_SERVING:
        return report
    try:
        with blocking.connect(instance, timeout=PROBE_SECONDS, reconnect=False) as session:
            list_objects(session, "")
    except ClusterError as error:
        if error.code is not CsError.ACCESS:
            text = f"unisono-aisd did not complete a test request: {error}"
            finding = Finding(text, "Run `unisono doctor` on each node to find the hung daemon")
            return Report(State.NOT_SERVING, [finding, *report.findings])
        if os.geteuid() != 0:
            raise
        return report._replace(notes=[*report.notes, f"no test request was sent: {error}"])
    return report


def _examine_fencing(commands: Commands, _minutes: float) -> Report:
    """Analyse the status once the daemon has tested its hypervisors, which reading it triggers."""
    endpoint = fenced_endpoint(commands.instance)
    checks = read_status(endpoint)["fencing"]["hypervisor_checks"]
    deadline = time.monotonic() + HYPERVISOR_CHECK_SECONDS
    while time.monotonic() < deadline:
        time.sleep(HYPERVISOR_POLL_SECONDS)
        status = read_status(endpoint)
        if status["fencing"]["hypervisor_checks"] != checks:
            return examine_fencing(status, commands)
    raise ClusterTimeout("unisono-fenced did not finish testing its hypervisors")


RING: Final = Daemon(
    "unisonod",
    "unisono",
    "-c",
    configuration_file,
    (str(Instance().pid_file),),
    _examine_ring,
    stream_endpoint,
)
AIS: Final = Daemon(
    "unisono-aisd",
    "unisono-aisd",
    "-c",
    lambda: AIS_CONFIG_FILE,
    ("/run/unisono-aisd/pid",),
    _examine_ais,
    ais_status_endpoint,
)
FENCING: Final = Daemon(
    "unisono-fenced",
    "unisono-fenced",
    "-f",
    lambda: Path("/etc/fence_virt.conf"),
    FENCED_PID_FILES,
    _examine_fencing,
    fenced_endpoint,
)


# -- daemons that do not respond -------------------------------------------------------------------


def _explain_failure(commands: Commands, error: Exception) -> Report:
    code = error.code if isinstance(error, ClusterError) else None
    if code in (CsError.TIMEOUT, CsError.TRY_AGAIN):  # the latter: its listen backlog is full
        text = f"{commands.name} is running but does not respond: it is paused or overloaded"
        remedy = f"If it remains unresponsive, {commands.restart}"
        return Report(State.FROZEN, [Finding(text, remedy, Cause.PAUSED)])
    if code is CsError.VERSION:
        text = f"{commands.name} cannot be checked: {str(error).partition('. ')[0]}"
        remedy = f"If it has been running since before an upgrade or a rollback, {commands.restart}"
        return Report(State.UNKNOWN, [Finding(text, remedy, Cause.VERSION_MISMATCH)])
    remedy = f"Check {commands.log} for details"
    if code is CsError.ACCESS or isinstance(error, PermissionError):
        remedy = _NEEDS_PRIVILEGES
    elif code is CsError.SECURITY:
        remedy = f"If that user should not be running {commands.name}, stop its process"
    return Report(
        State.UNKNOWN,
        [Finding(f"{commands.name} cannot be checked: {error}", remedy, Cause.UNKNOWN)],
    )


def _check_absent(daemon: Daemon, commands: Commands, config: Path | None) -> Report:
    """Examine a daemon whose socket accepts no connections."""
    instance = commands.instance
    is_shared = daemon.name == FENCING.name and not (instance or config)
    if is_shared and _belongs_to_fence_virtd(daemon.config_file()):
        return Report(State.NOT_CONFIGURED)
    if finding := _find_other_program(daemon, instance):
        return Report(State.UNKNOWN, [finding])
    pid_files = [str(instance / f"{daemon.name}.pid")] if instance else daemon.pid_files
    if pid := next(filter(None, map(lock_holder, pid_files)), None):
        text = f"{daemon.name} is running as process {pid}, but has not opened its socket"
        remedy = f"Check {commands.log} for what it is waiting for"
        return Report(State.NOT_SERVING, [Finding(text, remedy)])
    default = _default_file(daemon, instance)
    config = config or (default if default.exists() else None)
    if config is None and not (instance and _has_run_in(daemon, instance)):
        return Report(State.NOT_CONFIGURED)
    findings = _check_start(daemon, config, instance) if config else []
    text, cause = f"{daemon.name} is configured but not running", Cause.OTHER
    if daemon.name == RING.name and os.access(pid_files[0], os.R_OK):
        text, cause = f"{text}: it crashed or was killed, and left its PID file", Cause.CRASHED
    remedy = f"Run {commands.start}; if it exits again, check {commands.log}"
    return Report(State.NOT_RUNNING, [*findings, Finding(text, remedy, cause)])


def _belongs_to_fence_virtd(config: Path) -> bool:
    """Return True if fence_virtd explains the file, and nothing shows that it is meant for us."""
    if not (find_tool("fence_virtd") or VIRTD_PACKAGE.exists()):
        return False
    is_enabled = any(UNITS_DIRECTORY.glob(f"*/{FENCING.unit}.service"))
    # An empty directory is left by a start that failed, for example for want of the stock key.
    has_run = os.access(FENCED_STATE_DIR / "format.json", os.F_OK)
    text = read_text(config) if os.access(config, os.R_OK) else ""
    has_own_keys = re.search(r"(?m)^[^#\n]*\b(single_host\s*=|cluster\s*\{)", text)
    return not (is_enabled or has_run or has_own_keys)


def _has_run_in(daemon: Daemon, instance: Path) -> bool:
    """Return True if a daemon has left files in an instance directory."""
    if daemon.name == RING.name:
        return any(instance.glob("ringid_*"))
    return any(instance.glob(f"{daemon.name}.*"))  # its PID file or its blackbox directory


def _check_start(daemon: Daemon, config: Path, instance: Path | None) -> list[Finding]:
    """Return the errors with which a daemon would fail to start."""
    denials = [os.strerror(errno.EACCES)]
    if instance is None and os.geteuid() != 0:  # the daemon would run as another user
        denials.append(NEEDS_ROOT_TAG)
    lines = check_file(daemon, config, instance)
    hint = str(Condition(Code.HOST_NOT_READY, daemon=daemon.name))
    code = Code.HOST_NOT_READY if hint in lines else ""
    errors = [line.removeprefix(f"{daemon.name}: ") for line in lines if line != hint]
    denied = [error for error in errors if any(denial in error for denial in denials)]
    remedy = "Fix this error, then start the daemon"
    findings = [
        Finding(x, remedy, Cause.CANNOT_START, code=code) for x in errors if x not in denied
    ]
    if denied:
        text = f"The configuration cannot be checked: {denied[0]}"
        findings.append(Finding(text, _NEEDS_PRIVILEGES, Cause.UNKNOWN))
    return findings


def check_file(daemon: Daemon, config: Path, instance: Path | None) -> list[str]:
    """Run the daemon with `-t` and return the errors that it reports."""
    program = find_program(daemon.name)
    if program is None:
        return [f"{daemon.name} is not installed"]
    command = [program, "-t", daemon.config_option, str(config)]
    command += ["--instance", str(instance)] if instance else []
    command += ["--corosync"] if daemon.unit == "corosync" else []
    if daemon is AIS and instance is None:
        command = [*_switch_user(daemon.unit), *command]
    try:
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=CHECK_TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        return [
            f"`{daemon.name} -t` timed out after {CHECK_TIMEOUT_SECONDS} s; check the name server"
        ]
    lines = [line for line in result.stderr.splitlines() if not line.endswith(WARNING_TAG)]
    return lines if result.returncode else []


def _switch_user(name: str) -> list[str]:
    """Return the prefix with which root runs a command as a unit's user, who owns the key."""
    try:
        user = pwd.getpwnam(name)
    except KeyError:
        return []
    command = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--init-groups"]
    return command if os.geteuid() == 0 else []


def _find_other_program(daemon: Daemon, instance: Path | None) -> Finding | None:
    """Report that the program which a daemon replaces is running in its place."""
    if daemon.name == RING.name and _is_corosync(instance):
        return RUNS_COROSYNC
    if daemon is FENCING and instance is None and Path("/run/fence_virtd.pid").exists():
        return Finding(
            "This host seems to run fence_virtd (/run/fence_virtd.pid), not unisono-fenced",
            "Test it from a VM with `unisono fence check`",
        )
    return None


def _is_corosync(instance: Path | None) -> bool:
    """Return True if the libqb CPG socket accepts connections."""
    try:
        connect_stream(libqb_endpoint(instance, "cpg")).close()
    except UnisonoError:
        return False
    return True


# -- this host, without the status of unisonod -----------------------------------------------------


def _check_without_status(
    daemon: Daemon, report: Report, instance: Path | None, config: Path
) -> Report:
    """Check the host of a unisonod that is down, hung, still starting or closed to this user."""
    pid = find_ring_process(instance)
    if process_name(pid) == "corosync":
        daemon = daemon._replace(unit="corosync")
    if report.state in (State.FROZEN, State.NOT_SERVING):
        # Unless `-t` sees the lock, it takes the daemon's own port for that of another program.
        if os.access(config, os.R_OK) and lock_holder(str(Instance(instance).pid_file)):
            errors = _check_start(daemon, config, instance)
            report = report._replace(findings=[*errors, *report.findings])
        else:
            report = _extend(report, [], ["whether it could start again could not be checked"])
    return add_host_checks(report, Commands(daemon.name, daemon.unit, instance), config, pid)


def add_host_checks(report: Report, commands: Commands, config: Path, pid: int) -> Report:
    """Put this host's faults before the findings of `report`. `pid` is the daemon's, or 0."""
    try:
        loaded = _load_config(config, as_corosync=commands.unit == "corosync")
    except (OSError, ConfigError):
        evidence, causes, mistakes = Evidence({}, commands, 0), [], []
        evidence.notes.append(
            f"the network and disks could not be checked without a valid {config}"
        )
    else:
        evidence = Evidence(_status_from_config(loaded), commands, 0)
        causes = list(_check_host(evidence, loaded))
        warnings = (report_condition(condition_of(each)) for each in loaded.warnings)
        mistakes = list(setup_rules.check_warnings(evidence, warnings))
    causes += process_rules.check_kernel(evidence)
    symptoms = list(report.findings)
    if any(item.cause is Cause.INTERFACE_DOWN for item in causes):
        symptoms = [item for item in symptoms if item.code != Code.HOST_NOT_READY]
    if pid:
        is_frozen = report.state is State.FROZEN
        found = list(process_rules.check_hang(evidence, pid)) if is_frozen else []
        found += process_rules.check_process(evidence, pid, is_stalling=is_frozen and not found)
        causes = found + causes
        symptoms = [item for item in symptoms if not (found and item.cause is Cause.PAUSED)]
    symptoms = [
        item if item.cause is Cause.UNKNOWN else item._replace(nodes=evidence.local)
        for item in symptoms
    ]
    notes = list(dict.fromkeys([*report.notes, *evidence.notes]))
    return Report(report.state, causes + symptoms + mistakes, notes)


def _load_config(config: Path, *, as_corosync: bool) -> LoadedConfig:
    host = LocalHost()
    with suppress(OSError, ValueError, KeyError):  # `inspect_network` reports an unusable `ip`
        down = [item for item in query("ip", "address") if "UP" not in item["flags"]]
        entries = [entry for interface in down for entry in interface["addr_info"]]
        host.addresses = [*host.addresses, *(entry["local"] for entry in entries)]
    text, resolver = read_text(config), SystemResolver()
    return load(text, str(config), (), resolver, host, environ=os.environ, as_corosync=as_corosync)


def _status_from_config(loaded: LoadedConfig) -> Status:
    settings = loaded.settings
    return {
        "node_id": settings.node_id,
        "nodes": [node.node_id for node in settings.nodes],
        "names": {str(node.node_id): node.label for node in settings.nodes},
        "setup": describe_setup(settings),
    }


def _check_host(evidence: Evidence, loaded: LoadedConfig) -> Iterator[Finding]:
    yield from check_network(evidence, inspect_network(evidence.status))
    for problem in find_storage_problems(loaded.settings, Instance(evidence.commands.instance)):
        text = f"On this host, {problem}"
        yield Finding(text, setup_rules.STORAGE_REMEDY, Cause.STORAGE, evidence.local)
