"""The local backend: success is what was seen, on whichever hypervisor a machine is."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import pytest

from tests.fencing.daemon.serving import TEST, UUID, Machines
from unisono._fencing.core.backend import Machine, Outcome, Result
from unisono._fencing.daemon import local_backend
from unisono._fencing.daemon.hypervisors.hypervisor import Stopped
from unisono._fencing.daemon.hypervisors.pretended import PretendedHypervisor
from unisono._fencing.daemon.local_backend import LocalBackend
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

ENDED = Result(Outcome.DONE, has_ended_it=True)
OFFLINE = TEST._replace(is_on=False)
Make = Callable[..., LocalBackend]


@pytest.fixture
async def backend() -> AsyncIterator[Make]:
    made: list[LocalBackend] = []

    def make(*hypervisors: Machines, start_on_reboot: bool = False) -> LocalBackend:
        made.append(LocalBackend(hypervisors, start_on_reboot=start_on_reboot))
        return made[-1]

    yield make
    for each in made:
        await each.close()


@pytest.mark.parametrize(
    ("machine", "action", "result", "orders"),
    [
        (TEST, STATUS, (Outcome.DONE, ""), []), (OFFLINE, STATUS, (Outcome.IS_OFF, ""), []),
        (TEST, OFF, (Outcome.DONE, "", True), ["stop"]),
        (OFFLINE, OFF, (Outcome.DONE, "it was off"), []),
        (TEST, ON, (Outcome.DONE, "it was on"), []), (OFFLINE, ON, (Outcome.DONE, ""), ["start"]),
        (TEST, REBOOT, (Outcome.DONE, "", True), ["stop", "start"]),
        (OFFLINE, REBOOT, (Outcome.DONE, "it was off and stays off"), []),
        (TEST, DEVSTATUS, (Outcome.DONE, ""), []),
        (TEST, 77, (Outcome.FAILED, "there is no action 77"), []),
    ],
)  # fmt: skip
async def test_machine_when_switched_then_as_the_reference_says(
    backend: Make, machine: Machine, action: int, result: tuple[Any, ...], orders: Sequence[str]
) -> None:
    machines = Machines(machine)
    assert await backend(machines).act(action, "test") == Result(*result)
    assert [what for what, _ in machines.orders] == orders


async def test_reboot_when_off_machines_are_to_start_then_on(backend: Make) -> None:
    machines = Machines(OFFLINE)
    assert (await backend(machines, start_on_reboot=True).act(REBOOT, UUID)).outcome is Outcome.DONE
    assert machines.there["test"].is_on


async def test_reboot_when_it_ends_dark_then_no_success(
    backend: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_backend, "FENCING_OFF_SECONDS_MAX", 0.03)
    machines = Machines(TEST)

    async def start(_machine: Machine, _stopped: object = None) -> None:
        machines.orders.append(("start", "without effect"))

    monkeypatch.setattr(machines, "start", start)
    result = await backend(machines).act(REBOOT, "test")
    assert result == Result(Outcome.FAILED, "it is still off after 0.03 s")


async def test_machine_when_off_here_and_maybe_on_elsewhere_then_never_called_off(
    backend: Make,
) -> None:
    away = Machines(place="away")
    away.fault = "away does not answer"
    both = backend(Machines(OFFLINE), away)
    for action in (STATUS, OFF, REBOOT, ON):
        result = await both.act(action, "test")
        assert result == Result(Outcome.FAILED, "it is off here, but away does not answer")
    unknown = await both.act(STATUS, "nobody")
    assert unknown == Result(Outcome.FAILED, "not found, but away does not answer")
    assert (await both.inventory()).gaps == ("away does not answer",)


async def test_machine_when_it_has_moved_to_another_host_then_never_called_off(
    backend: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    machines = Machines(OFFLINE)
    machines.left.add("test")
    moved = Result(Outcome.UNKNOWN, local_backend.MOVED)
    for start_on_reboot in (False, True):
        here = backend(machines, start_on_reboot=start_on_reboot)
        assert (await here.preview(OFF, "test")).outcome is Outcome.SILENT
        assert [await here.act(action, "test") for action in (OFF, REBOOT, ON)] == [moved] * 3
        assert await here.act(STATUS, "test") == moved._replace(outcome=Outcome.FAILED)
    assert not machines.orders
    here.is_alone = False  # the hosts know that it runs nowhere
    assert (await here.act(ON, "test")).outcome is Outcome.DONE
    assert machines.orders == [("start", "test")]

    async def stop(_machine: Machine) -> Stopped:
        machines.there.clear()
        return Stopped(has_ended=False, has_left=True)

    for action in (OFF, REBOOT):  # it moves while it is being stopped, and is not started here
        machines.there["test"] = TEST
        machines.orders.clear()
        monkeypatch.setattr(machines, "stop", stop)
        assert await here.act(action, "test") == moved
        assert not machines.orders


@pytest.mark.parametrize("has_moved", [False, True])
async def test_machine_when_it_was_gone_before_it_could_be_stopped_then_not_started_again(
    backend: Make, monkeypatch: pytest.MonkeyPatch, has_moved: bool
) -> None:
    machines = Machines(TEST)

    async def stop(_machine: Machine) -> Stopped:
        machines.there["test"] = OFFLINE
        machines.left |= {"test"} if has_moved else set()
        return Stopped(has_ended=False)

    monkeypatch.setattr(machines, "stop", stop)
    for action, reason in ((REBOOT, "it was off and stays off"), (OFF, "it was off")):
        machines.there["test"] = TEST
        machines.left.clear()
        moved = Result(Outcome.UNKNOWN, local_backend.MOVED)
        wanted = moved if has_moved else Result(Outcome.DONE, reason)
        assert await backend(machines).act(action, "test") == wanted
    assert not machines.orders


async def test_machine_when_it_migrates_then_stopped_at_both_places(backend: Make) -> None:
    here, there, gone = Machines(TEST), Machines(TEST), Machines(OFFLINE)
    assert await backend(here, there, gone).act(OFF, "test") == ENDED
    assert [each.orders for each in (here, there, gone)] == [[("stop", "test")]] * 2 + [[]]


async def test_machine_when_two_ask_for_a_reboot_then_one_after_the_other(backend: Make) -> None:
    machines = Machines(TEST)
    both = backend(machines)
    results = await asyncio.gather(both.act(REBOOT, "test"), both.act(REBOOT, UUID))
    assert results == [ENDED] * 2
    assert [what for what, _ in machines.orders] == ["stop", "start"] * 2
    assert not both._locks


async def test_order_when_nobody_waits_any_more_then_carried_out_only_if_it_has_begun(
    backend: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    machines, go_on = Machines(TEST), asyncio.Event()
    stop = machines.stop

    async def stop_slowly(machine: Machine) -> Stopped:
        machines.orders.append(("begin", machine.name))
        await go_on.wait()
        return await stop(machine)

    monkeypatch.setattr(machines, "stop", stop_slowly)
    here = backend(machines)
    asked = [asyncio.create_task(here.act(action, "test")) for action in (OFF, ON)]
    while not machines.orders:
        await asyncio.sleep(0)
    for each in asked:
        each.cancel()
    await asyncio.wait(asked)
    go_on.set()
    while here._tasks:
        await asyncio.sleep(0)
    assert machines.orders == [("begin", "test"), ("stop", "test")]


async def test_status_when_a_thousand_ask_at_once_then_few_readings(backend: Make) -> None:
    machines = Machines(TEST)
    both = backend(machines)
    results = await asyncio.gather(*(both.act(STATUS, "test") for _ in range(1_000)))
    assert set(results) == {Result(Outcome.DONE)}
    assert machines.readings <= 2


async def test_hypervisor_when_it_hangs_then_told_and_the_others_serve(
    backend: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_backend, "FENCING_ANSWER_SECONDS_MAX", 0.02)
    hanging = Machines(place="slow")

    async def inventory() -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(hanging, "inventory", inventory)
    both = backend(hanging, Machines(TEST))
    assert (await both.act(OFF, "test")).outcome is Outcome.DONE
    assert await both.act(DEVSTATUS, "") == Result(
        Outcome.FAILED, "slow has not answered within 0.02 s"
    )


async def test_hypervisors_when_replaced_then_old_ones_closed_and_changes_heard(
    backend: Make,
) -> None:
    old, new = Machines(TEST), PretendedHypervisor("a, b")
    both = backend(old)
    heard: list[bool] = []
    both.watch(lambda: heard.append(True))
    await both.replace([new])
    assert old.orders == [("close", "")]
    assert [each.name for each in (await both.inventory()).machines] == ["a", "b"]
    assert (await both.preview(OFF, "b")).outcome is Outcome.DONE
    assert (await both.preview(OFF, "test")).outcome is Outcome.UNKNOWN
    await both.act(OFF, "b")
    assert len(heard) == 2


async def test_machine_when_its_hypervisor_is_lost_after_the_order_then_not_called_off(
    backend: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_backend, "FENCING_OFF_SECONDS_MAX", 0.03)
    running, defined = Machines(TEST), Machines(OFFLINE)
    stop = running.stop

    async def stop_and_vanish(machine: Machine) -> object:
        running.fault = "connection lost"
        return await stop(machine)

    monkeypatch.setattr(running, "stop", stop_and_vanish)
    result = await backend(running, defined).act(OFF, "test")
    assert result == Result(Outcome.FAILED, "its state is not known: connection lost")
