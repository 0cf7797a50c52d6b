"""Interrupts each step of libvirt's operations, and compares the answers with what exists.

CI runs `KEY_CASES` without cluster mode. The whole table takes about an hour.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import product
from typing import Final

import pytest

from tests.interop.fencing.interruptions import (
    IMAGE,
    RESPONSE_SECONDS,
    SILENCE_SECONDS,
    Guest,
    Hypervisors,
)
from tests.interop.fencing.libvirt_host import TOOLS
from tests.interop.fencing.two_hypervisors import FENCED
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.machine import Machine, eventually

ON, OFF = 0, 2
MIGRATE: Final = "migrate --live --unsafe {}"
MIGRATION_STEPS: Final = "prepare", "perform", "transfer", "finish", "confirm"
START_STEPS: Final = "prepare", "start", "started"
OPERATIONS: Final = {
    # A command that comes before, the one that is interrupted, and its steps.
    "migrate": ("", MIGRATE, MIGRATION_STEPS),
    "paused": ("suspend {}", MIGRATE, ("transfer", "confirm")),
    "p2p": ("", f"{MIGRATE} --p2p", MIGRATION_STEPS),
    "postcopy": ("", f"{MIGRATE} --postcopy --timeout=1 --timeout-postcopy", ("finish", "confirm")),
    "save": ("", f"save {{}} {IMAGE}", ("image", "stopped")),
    "managedsave": ("", "managedsave {}", ("image", "stopped")),
    "restore": (f"save {{}} {IMAGE}", f"restore {IMAGE}", (*START_STEPS, "image")),
    "resume": ("managedsave {}", "start {}", (*START_STEPS, "image")),
    "start": ("destroy {}", "start {}", START_STEPS),
}
VICTIMS: Final = "virsh", "libvirtd", "qemu", FENCED
TARGET_VICTIMS: Final = tuple(f"{each}@target" for each in VICTIMS[1:])
KEY_CASES: Final = (
    "migrate-confirm-virsh-reboot",
    "paused-confirm-virsh-off",
    "restore-image-qemu-off",
)


def has_process(command: str, step: str, victim: str) -> bool:
    if command.startswith("migrate"):
        return (step, victim) != ("prepare", "qemu@target")
    return step in ("image", "started")


def list_cases() -> Iterator[object]:
    for operation, (_, command, steps) in OPERATIONS.items():
        victims = VICTIMS + TARGET_VICTIMS if command.startswith("migrate") else VICTIMS
        for step, victim, action in product(steps, victims, ("off", "reboot")):
            if victim.startswith("qemu") and not has_process(command, step, victim):
                continue
            name = f"{operation}-{step}-{victim}-{action}"
            marks = () if name in KEY_CASES else pytest.mark.slow
            yield pytest.param(operation, step, victim, action, id=name, marks=marks)


@pytest.fixture(scope="module", params=["alone", pytest.param("cluster", marks=pytest.mark.slow)])
def lab(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Hypervisors]:
    pytest.importorskip("libvirt", reason="make setup, as root; not installed: libvirt-python")
    skip_without(*TOOLS)
    with ExitStack() as stack:
        directory = tmp_path_factory.mktemp(request.param)
        yield Hypervisors(directory, stack, is_clustered=request.param == "cluster")


@pytest.mark.parametrize(("operation", "step", "victim", "action"), [*list_cases()])
def test_answers_agree_with_processes_and_images(
    lab: Hypervisors, operation: str, step: str, victim: str, action: str
) -> None:
    before, command, _ = OPERATIONS[operation]
    with closing(Guest(lab)) as guest:
        if before:
            guest.virsh(before)
        guest.interrupt(command, step, victim)
        states = [guest.state(host) for host in lab.hosts]
        old = guest.find_processes(*lab.hosts)
        print(f"the guest is {states[0]} on the source, and {states[1]} on the target")
        has_arrived = step in ("finish", "confirm") and bool(guest.find_processes(lab.target))
        is_running = any(each.startswith("running") and "failed" not in each for each in states)
        has_resumed = operation == "restore" and step == "started"
        has_file = guest.has_image(IMAGE) and not (old or has_resumed)

        def succeeds(host: Machine | None = None, seconds: int = SILENCE_SECONDS) -> bool:
            if lab.ask("status", guest.name, host) == OFF:
                assert not (guest.find_processes(*lab.hosts) or has_file or guest.has_image())
            if lab.ask(action, guest.name, host, seconds):
                return False
            # Without cluster mode, the host that runs a VM answers for it at once, and knows
            # nothing of the paused process that a migration has left on another.
            is_left = has_arrived and not lab.is_clustered and not states[0].startswith("running")
            remaining = guest.find_processes(*lab.hosts)
            remaining -= guest.find_processes(lab.source) & old if is_left else set()
            assert not (remaining & old or has_file or guest.has_image()), lab.read_logs()
            assert len(remaining) <= (action == "reboot"), lab.read_logs()
            assert remaining or action == "off" or not is_running, lab.read_logs()
            return True

        if not lab.is_clustered and succeeds(lab.source):  # let the source win the race
            return
        # Nobody can know where a guest is that has been handed over and is not seen running.
        may_have_left = command.startswith("migrate") and step not in ("prepare", "perform")
        is_crash = (operation, step, victim) == ("migrate", "transfer", "qemu")
        may_have_file = guest.has_image(IMAGE) or (operation, step) == ("save", "stopped")
        is_lost = (may_have_left and not is_crash) or may_have_file or step == "stopped"
        if is_running or (has_arrived and operation == "paused") or not is_lost:
            assert eventually(lambda: succeeds(seconds=RESPONSE_SECONDS), 60), lab.read_logs()
        else:
            print("the request has", "succeeded" if succeeds() else "been refused")
