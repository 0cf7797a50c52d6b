"""Tests for the QMP driver, which treats a VM as off only when its process has exited."""

import asyncio
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import pytest

from tests.support.descriptors import descriptors_left
from unisono._os.linux.syscalls import pidfd_send_signal
from unisono.fencing.core.backend import DISCARD, Machine, Outcome, Result
from unisono.fencing.daemon.hypervisors import qemu_processes, qmp_hypervisor
from unisono.fencing.daemon.hypervisors.hypervisor import Ending
from unisono.fencing.daemon.hypervisors.qmp_hypervisor import QmpHypervisor
from unisono.fencing.daemon.local_backend import MIGRATED
from unisono.fencing.daemon.standalone import StandaloneBackend
from unisono.fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

UUID = str(uuid4())  # the driver searches /proc, where other test runs have their processes
LISTEN = """
import _socket, os
listener = _socket.socket(fileno=int(os.environ["FD"]))
listener.listen()
listener.close()
print("ready", flush=True)
os.read(0, 1)
os._exit(0)
"""
SENT = {"status": "completed", "total-time": 34}
RECEIVED = {"status": "completed"}
SNAPSHOT_TAKEN = {"status": "completed", "total-time": 0}
RUN_STATES = {"": "paused", "stubborn": "paused"}
Start = Callable[..., "FakeQemu"]


class FakeQemu:
    """A process that owns a QMP socket, with a monitor that runs on the test's event loop.

    The process only calls listen(), which makes it the socket's peer for SO_PEERCRED. Serving the
    monitor in the test lets timeouts run in virtual time. `mode` is the reported run state, or
    "silent" (never responds) or "stubborn" (ignores `quit`).
    """

    def __init__(self, path: Path, mode: str, program: str, arguments: Sequence[str]) -> None:
        self._path, self.mode = path, mode
        self.name, self.uuid = "web", UUID
        self.mode_after_reset = ""
        self.last_migration: dict[str, object] = {}
        self.commands: list[str] = []
        self._loop = asyncio.get_running_loop()
        self._connections: list[socket.socket] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self.process = subprocess.Popen(
            [program, "-S", "-c", LISTEN, str(path), *arguments],
            executable=sys.executable,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[self._listener.fileno()],
            env={**os.environ, "FD": str(self._listener.fileno()), "PYTHONHOME": sys.base_prefix},
        )
        assert self.process.stdout is not None and self.process.stdout.readline() == b"ready\n"
        self._listener.setblocking(False)
        self._loop.add_reader(self._listener, self._accept)

    def exit(self) -> None:
        """Let the process exit normally and wait for it. The monitor stays open."""
        self.process.communicate()

    def close(self) -> None:
        """Kill the process and close the monitor, leaving the socket file behind."""
        with self.process:
            self.process.kill()
        for connection in (self._listener, *self._connections):
            if connection.fileno() >= 0:
                self._loop.remove_reader(connection)
                connection.close()

    def _accept(self) -> None:
        connection, _ = self._listener.accept()
        self._connections.append(connection)
        if self.mode != "silent":
            self._send(connection, {"QMP": {}})
            self._loop.add_reader(connection, self._execute, connection)

    def _send(self, connection: socket.socket, message: object) -> None:
        connection.sendall(json.dumps(message).encode() + b"\n")

    def _execute(self, connection: socket.socket) -> None:
        line = connection.recv(4096)
        if not line:
            self._loop.remove_reader(connection)
            return
        command = json.loads(line)["execute"]
        self.commands.append(command)
        if command == "quit" and self.mode == "stubborn":
            return
        results = {
            "query-name": {"name": self.name},
            "query-uuid": {"UUID": self.uuid},
            "query-migrate": self.last_migration,
            "query-status": {"running": False, "status": RUN_STATES.get(self.mode, self.mode)},
        }
        self._send(connection, {"event": "POWERDOWN"})
        self._send(connection, {"return": results.get(command, {})})
        if command == "quit":
            self._path.unlink()
            self.exit()
        elif command == "system_reset":
            self.mode = self.mode_after_reset or self.mode
            self._send(connection, {"event": "RESET"})


@pytest.fixture
async def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Start]:
    """Yield a factory for fake QEMU processes, which are killed after the test."""

    def kill_and_wait(pidfd: int, number: signal.Signals) -> None:
        pidfd_send_signal(pidfd, number)
        select.select([pidfd], [], [])  # do not let virtual time overtake the process's exit

    def launch(name: str, mode: str = "", *arguments: str, program: str = "qemu-test") -> FakeQemu:
        qemu = FakeQemu(tmp_path / name, mode, program, arguments)
        stack.callback(qemu.close)
        return qemu

    monkeypatch.setattr(qmp_hypervisor, "pidfd_send_signal", kill_and_wait)
    with ExitStack() as stack:
        yield launch


@pytest.fixture
async def backend(tmp_path: Path, virtual_time: None) -> AsyncIterator[StandaloneBackend]:
    local = StandaloneBackend([QmpHypervisor(str(tmp_path))])
    yield local
    await local.close()


async def test_off_terminates_process_and_reboot_resets_it(
    start: Start, backend: StandaloneBackend
) -> None:
    process = start("web.sock").process
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.DONE
    assert (await backend.execute(REBOOT, UUID)).outcome is Outcome.DONE
    assert process.poll() is None, "a reset keeps the process"
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    assert process.poll() == 0
    assert (await backend.execute(STATUS, UUID)).outcome is Outcome.IS_OFF
    failed = await backend.execute(ON, "web")
    assert failed.outcome is Outcome.FAILED and "cannot launch QEMU" in failed.reason
    start("web.sock")
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.DONE


async def test_vm_that_has_shut_down_is_on_while_its_process_lives(
    start: Start, backend: StandaloneBackend
) -> None:
    """With -no-shutdown, QEMU keeps the memory, and `cont` works again after a reset."""
    process = start("web.sock", "shutdown").process
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.DONE
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    assert process.poll() == 0


async def test_process_that_ignores_quit_is_killed(
    start: Start, backend: StandaloneBackend
) -> None:
    process = start("web.sock", "stubborn").process
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    assert process.poll() == -signal.SIGKILL


async def test_hung_vm_is_identified_by_command_line_and_killed(
    start: Start, backend: StandaloneBackend
) -> None:
    process = start(
        "h.sock", "silent", "-name", "guest=hung,debug-threads=on", "-uuid", UUID
    ).process
    assert (await backend.execute(STATUS, UUID)).outcome is Outcome.DONE
    assert (await backend.execute(OFF, "hung")).outcome is Outcome.DONE
    assert process.poll() == -signal.SIGKILL


async def test_unidentifiable_process_is_not_reported_absent(
    start: Start, backend: StandaloneBackend
) -> None:
    qemu = start("web.sock")
    qemu.exit()  # as if a child had inherited the socket
    process = qemu.process
    result = await backend.execute(STATUS, "web")
    assert result.outcome is Outcome.FAILED
    assert f"process {process.pid}: No such file" in result.reason


@pytest.mark.parametrize("state", ["postmigrate", "inmigrate", "finish-migrate"])
async def test_migrated_vm_is_not_reset_or_reported_off(
    start: Start, backend: StandaloneBackend, state: str
) -> None:
    for action in (REBOOT, OFF):
        process = start("web.sock", state).process
        result = await backend.execute(action, "web")
        assert result == Result(Outcome.UNKNOWN, MIGRATED)
        assert process.poll() == 0
        assert await backend.execute(OFF, "web") == result, "a retry has no more evidence"


@pytest.mark.parametrize("state", ["inmigrate", "postmigrate"])
async def test_idle_end_of_migration_is_listed_as_migrating(
    start: Start, backend: StandaloneBackend, state: str
) -> None:
    qemu = start("web.sock", state)
    assert (await backend.inventory()).migrating == {UUID}
    qemu.mode = "running"
    assert not (await backend.inventory()).migrating


@pytest.mark.parametrize("state", ["inmigrate", "finish-migrate"])
async def test_reboot_waits_for_the_outcome_of_a_handover(
    start: Start, backend: StandaloneBackend, state: str
) -> None:
    qemu = start("web.sock", state)
    asyncio.get_running_loop().call_later(1, setattr, qemu, "mode", "running")
    assert (await backend.execute(REBOOT, "web")).outcome is Outcome.DONE
    assert qemu.process.poll() is None


@pytest.mark.parametrize(("outcome", "status"), [("running", None), ("inmigrate", 0)])
async def test_discard_spares_a_destination_that_takes_over(
    start: Start, backend: StandaloneBackend, outcome: str, status: int | None
) -> None:
    qemu = start("web.sock", "inmigrate")
    asyncio.get_running_loop().call_later(1, setattr, qemu, "mode", outcome)
    await backend.execute(DISCARD, UUID)
    assert qemu.process.poll() == status


@pytest.mark.parametrize("before", ["running", "paused"])
@pytest.mark.parametrize("after", ["postmigrate", "prelaunch"])
async def test_reboot_does_not_resume_a_vm_that_migrated_during_the_reset(
    start: Start, backend: StandaloneBackend, before: str, after: str
) -> None:
    qemu = start("web.sock", before)
    qemu.mode_after_reset, qemu.last_migration = after, SENT
    assert await backend.execute(REBOOT, UUID) == Result(Outcome.UNKNOWN, MIGRATED)
    assert "cont" not in qemu.commands
    assert (await backend.execute(STATUS, UUID)).outcome is Outcome.FAILED


@pytest.mark.parametrize(
    "migration", [{}, RECEIVED, SNAPSHOT_TAKEN, SENT | {"status": "cancelled"}]
)
async def test_reboot_resumes_a_paused_vm(
    start: Start, backend: StandaloneBackend, migration: dict[str, object]
) -> None:
    qemu = start("web.sock", "paused")
    qemu.mode_after_reset, qemu.last_migration = "prelaunch", migration
    assert (await backend.execute(REBOOT, UUID)).outcome is Outcome.DONE
    assert "cont" in qemu.commands


@pytest.mark.parametrize("status", ["cancelling", "cancelled", "failed"])
async def test_reboot_keeps_a_stopped_vm_whose_handover_was_aborted(
    start: Start, backend: StandaloneBackend, status: str
) -> None:
    qemu = start("web.sock", "postmigrate")
    qemu.mode_after_reset, qemu.last_migration = "prelaunch", {"status": status}
    assert not (await backend.inventory()).migrating
    assert (await backend.execute(REBOOT, UUID)).outcome is Outcome.DONE
    assert "cont" in qemu.commands
    assert qemu.process.poll() is None


async def test_aborted_handover_does_not_prove_that_the_vm_is_off(
    start: Start, backend: StandaloneBackend
) -> None:
    """The destination may have received all of the memory first."""
    start("web.sock", "postmigrate").last_migration = {"status": "cancelled"}
    assert await backend.execute(OFF, UUID) == Result(Outcome.UNKNOWN, MIGRATED)


async def test_migration_source_that_was_reset_is_not_reported_off(
    start: Start, backend: StandaloneBackend
) -> None:
    start("web.sock", "prelaunch").last_migration = SENT
    assert (await backend.inventory()).migrating == {UUID}
    assert await backend.execute(OFF, UUID) == Result(Outcome.UNKNOWN, MIGRATED)


async def test_process_in_an_unknown_state_is_not_listed_as_running_the_vm(
    start: Start, backend: StandaloneBackend
) -> None:
    qemu = start("web.sock", "postmigrate")
    await backend.inventory()
    qemu.mode = "silent"
    assert (await backend.inventory()).migrating == {UUID}


async def test_process_that_took_over_socket_is_not_stopped(
    start: Start, backend: StandaloneBackend, tmp_path: Path
) -> None:
    process = start("web.sock").process
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.DONE
    (tmp_path / "web.sock").unlink()
    other = start("web.sock")
    other.name, other.uuid = "db", str(uuid4())
    assert (await backend.execute(REBOOT, "web")).outcome is not Outcome.DONE
    assert process.poll() == -signal.SIGKILL
    assert other.process.poll() is None
    assert (await backend.execute(STATUS, "db")).outcome is Outcome.DONE


async def test_vm_under_new_socket_name_is_reset(start: Start, backend: StandaloneBackend) -> None:
    start("old.sock")
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    process = start("new.sock").process
    assert (await backend.execute(REBOOT, "web")).outcome is Outcome.DONE
    assert process.poll() is None


async def test_off_ends_every_process_of_vm(start: Start, backend: StandaloneBackend) -> None:
    processes = [start("a.sock", "inmigrate").process, start("b.sock").process]
    assert (await backend.execute(OFF, UUID)).outcome is Outcome.DONE
    assert [process.poll() for process in processes] == [0, 0]


@pytest.mark.parametrize("was_known", [False, True])
async def test_process_without_socket_is_found_and_killed(
    start: Start, backend: StandaloneBackend, tmp_path: Path, was_known: bool
) -> None:
    uuid = str(uuid4())
    arguments = ["-uuid", uuid]
    if was_known:
        start("web.sock").uuid = uuid
        assert (await backend.execute(OFF, uuid)).outcome is Outcome.DONE
    else:
        arguments += ["-qmp", f"unix:{tmp_path}/web.sock,server=on"]
    process = start("web.sock", "", *arguments).process
    (tmp_path / "web.sock").unlink()
    assert (await backend.execute(STATUS, uuid)).outcome is Outcome.DONE
    assert (await backend.execute(OFF, uuid)).outcome is Outcome.DONE
    assert process.poll() == -signal.SIGKILL


async def test_process_without_socket_is_found_after_another_vm_has_taken_its_name(
    start: Start, backend: StandaloneBackend, tmp_path: Path
) -> None:
    uuid = str(uuid4())
    start("web.sock").uuid = uuid
    assert (await backend.execute(OFF, uuid)).outcome is Outcome.DONE
    start("web.sock")
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.DONE
    process = start("old.sock", "", "-uuid", uuid).process
    (tmp_path / "old.sock").unlink()
    assert (await backend.execute(OFF, uuid)).outcome is Outcome.DONE
    assert process.poll() == -signal.SIGKILL


@pytest.mark.parametrize("count", [0, 1])
async def test_lack_of_descriptors_does_not_hide_a_process(
    start: Start, backend: StandaloneBackend, tmp_path: Path, count: int
) -> None:
    uuid = str(uuid4())
    start("web.sock").uuid = uuid
    assert (await backend.execute(OFF, uuid)).outcome is Outcome.DONE
    start("web.sock", "", "-uuid", uuid)
    (tmp_path / "web.sock").unlink()
    with descriptors_left(count):
        result = await backend.execute(STATUS, uuid)
    assert result.outcome is Outcome.FAILED
    assert "Too many open files" in result.reason
    assert (await backend.execute(STATUS, uuid)).outcome is Outcome.DONE


async def test_unrelated_process_with_the_same_name_is_left_alone(
    start: Start, backend: StandaloneBackend, tmp_path: Path
) -> None:
    start("web.sock")
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    other = start("other.sock", "", "-name", "web", "-uuid", str(uuid4())).process
    (tmp_path / "other.sock").unlink()
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE
    assert other.poll() is None


@pytest.mark.parametrize(
    ("mode", "is_member", "is_vm"),
    [(0o755, True, False), (0o775, False, False), (0o775, True, True)],
)
async def test_process_of_another_user_counts_only_if_it_could_have_had_a_socket(
    start: Start,
    backend: StandaloneBackend,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    mode: int,
    is_member: bool,
    is_vm: bool,
) -> None:
    credentials = os.geteuid() + 1, {os.getegid()} if is_member else set()
    monkeypatch.setattr(qemu_processes, "read_credentials", lambda _pid: credentials)
    tmp_path.chmod(mode)  # noqa: ASYNC240  # blocking is harmless in this test
    start("web.sock", "", "-qmp", f"unix:{tmp_path}/web.sock,server=on")
    (tmp_path / "web.sock").unlink()
    assert bool((await backend.inventory()).machines) == is_vm


def test_process_of_a_trusted_user_counts_after_its_directory_is_removed(tmp_path: Path) -> None:
    assert qemu_processes.is_authorised(os.getpid(), {os.getuid()}, tmp_path / "removed")


async def test_bad_sockets_are_reported_without_blocking_others(
    start: Start, backend: StandaloneBackend, tmp_path: Path
) -> None:
    start("a.sock", "silent")
    proxy = start("b.sock", program="proxy").process
    start("web.sock")
    result = await backend.execute(DEVSTATUS, "")
    assert result.outcome is Outcome.FAILED
    assert "a.sock: no response within 2 s; if another client is connected" in result.reason
    assert f"b.sock was created by proxy (pid {proxy.pid}) rather than by QEMU" in result.reason
    assert (await backend.execute(OFF, "web")).outcome is Outcome.DONE


async def test_monitor_that_resets_connection_is_reported(
    backend: StandaloneBackend, tmp_path: Path
) -> None:
    """QEMU exits while the daemon's connection is still in its backlog."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "web.sock"))
        listener.listen()
        asyncio.get_running_loop().call_later(1, listener.close)
        assert "reset" in (await backend.inventory()).errors[0]


async def test_concurrent_scans_both_see_a_migration(
    start: Start, tmp_path: Path, virtual_time: None
) -> None:
    start("web.sock", "postmigrate")
    hypervisor = QmpHypervisor(str(tmp_path))
    await hypervisor.inventory()
    scans = await asyncio.gather(hypervisor.inventory(), hypervisor.inventory())
    await hypervisor.close()
    assert [scan.migrating for scan in scans] == [{UUID}, {UUID}]


@pytest.mark.parametrize(("mode", "migrated"), [("postmigrate", {UUID}), ("inmigrate", set())])
async def test_only_the_source_of_a_migration_reports_it(
    start: Start, backend: StandaloneBackend, mode: str, migrated: set[str]
) -> None:
    start("web.sock", mode)
    await backend.execute(OFF, "web")
    assert (await backend.inventory()).migrated == migrated


async def test_only_an_exit_that_the_daemon_caused_ends_the_run(
    start: Start, backend: StandaloneBackend
) -> None:
    """A source can send its VM away and exit between two scans."""
    start("old.sock")
    await backend.execute(OFF, "web")
    assert (await backend.inventory()).ended == {UUID}
    qemu = start("new.sock")
    assert not (await backend.inventory()).ended
    qemu.close()
    inventory = await backend.inventory()
    assert [vm.is_on for vm in inventory.machines] == [False]
    assert not inventory.ended


async def test_killing_a_source_with_a_busy_monitor_does_not_end_the_run(
    start: Start, backend: StandaloneBackend
) -> None:
    qemu = start("web.sock", "postmigrate")
    await backend.inventory()
    qemu.mode = "silent"
    assert (await backend.execute(OFF, "web")).outcome is not Outcome.DONE
    inventory = await backend.inventory()
    assert (inventory.ended, inventory.migrated) == (set(), {UUID})


async def test_stop_does_not_end_the_run_of_a_process_that_started_meanwhile(
    start: Start, tmp_path: Path, virtual_time: None
) -> None:
    start("old.sock", "stubborn")
    hypervisor = QmpHypervisor(str(tmp_path))
    stop = asyncio.create_task(hypervisor.stop(*(await hypervisor.inventory()).machines))
    await asyncio.sleep(1)
    qemu = start("new.sock")
    await hypervisor.inventory()
    await stop
    qemu.close()
    inventory = await hypervisor.inventory()
    await hypervisor.close()
    assert not inventory.ended


async def test_migration_within_the_host_is_accounted_for(
    start: Start, backend: StandaloneBackend
) -> None:
    source = start("old.sock", "postmigrate")
    target = start("new.sock", "inmigrate", "-incoming", "defer")
    await backend.inventory()
    source.close()
    target.mode = "running"
    await backend.inventory()
    target.close()
    assert not (await backend.inventory()).migrated


async def test_cluster_does_not_take_a_busy_monitor_for_a_running_vm(
    start: Start, tmp_path: Path, virtual_time: None
) -> None:
    qemu, hypervisor = start("web.sock"), QmpHypervisor(str(tmp_path), is_clustered=True)
    (machine,) = (await hypervisor.inventory()).machines
    qemu.mode = "silent"
    stopped = await hypervisor.stop(machine)
    assert qemu.process.wait() == -signal.SIGKILL
    inventory = await hypervisor.inventory()
    await hypervisor.close()
    assert not (stopped.was_stopped or inventory.ended or inventory.migrated)


@pytest.mark.parametrize("action", [OFF, REBOOT])
async def test_clone_with_the_same_uuid_is_left_alone(
    start: Start, backend: StandaloneBackend, action: int
) -> None:
    start("web.sock", "", "-name", "web")
    clone = start("db.sock", "", "-name", "db")
    clone.name = "db"
    result = await backend.execute(action, "web")
    assert result.outcome is Outcome.FAILED and "UUID" in result.reason
    assert clone.process.poll() is None


async def test_stale_socket_is_ignored(start: Start, backend: StandaloneBackend) -> None:
    start("web.sock").close()
    assert (await backend.execute(STATUS, "web")).outcome is Outcome.UNKNOWN
    assert (await backend.inventory()).errors == ()


@pytest.mark.parametrize("action", [OFF, REBOOT])
async def test_unclassified_run_state_is_left_alone_and_named(
    start: Start, backend: StandaloneBackend, action: int
) -> None:
    qemu = start("web.sock", "teleported")
    result = await backend.execute(action, "web")
    assert result.outcome is Outcome.FAILED and "qmp/teleported" in result.reason
    assert (await backend.inventory()).refusals == {UUID: result.reason}
    assert qemu.process.poll() is None and "system_reset" not in qemu.commands


async def test_exit_before_the_daemon_started_is_no_evidence(tmp_path: Path) -> None:
    hypervisor = QmpHypervisor(str(tmp_path))
    assert await hypervisor.find_ending(Machine("web", UUID, is_on=False)) is Ending.UNKNOWN
    await hypervisor.close()
