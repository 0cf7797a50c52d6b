"""Changes of the voters, the primary and the format level, at an operator's request.

The protocol ignores a request that it cannot grant safely. Most checks here exist only to explain
that to the operator, so it does not matter if the cluster changes right after them. The exception
is the check that the connected clients support a new level.
"""

import asyncio
from contextlib import suppress
from math import inf
from typing import Final

from unisono._base.errors import UsageError
from unisono.replication.admin.waiting import catch_up, observe, time_limit, wait_until
from unisono.replication.driver import ReplicaDriver
from unisono.replication.protocol.configuration import Reconfiguration, majority
from unisono.replication.status import StoreStatus, describe_cluster

RETRY_SECONDS: Final = 0.5
"""The delay between attempts, each of which pauses all writers for a view change."""
START_SECONDS_MAX: Final = 5.0
"""How long an unknown member is assumed to be starting, before its name counts as a mistake."""


async def change_voters(
    driver: ReplicaDriver, request: Reconfiguration, timeout: float | None
) -> StoreStatus:
    """Change the voters, and return the status once the change is committed.

    Raises:
        ClusterTimeout: If that takes longer than `timeout` seconds. It may still happen.
        UsageError: If the request is invalid, or would leave no working majority.
    """
    if both := {*request.add} & {*request.remove}:
        raise UsageError(
            f"cannot replace {min(both)} with itself: a member that returns under the same name "
            "takes its old place automatically, even with an empty data directory"
        )
    async with time_limit(driver, timeout, "change the voters"):
        await _wait_for_start(driver, request.add, timeout)
        while True:
            await catch_up(driver)
            status = await observe(driver)
            if is_applied(request, status):
                return status
            if status.is_available:
                check_request(request, status)
                if _has_caught_up(request, status) and driver.core.reconfiguration is None:
                    await propose(driver, request)
            if not is_applied(request, describe_cluster(driver)):
                await asyncio.sleep(RETRY_SECONDS)  # for example, another primary has won


async def _wait_for_start(
    driver: ReplicaDriver, names: tuple[str, ...], timeout: float | None
) -> None:
    """Give members a moment to join, but leave enough time to report an unknown name."""

    def have_joined() -> bool:
        return {*names} <= {each.name for each in describe_cluster(driver).members}

    with suppress(TimeoutError):
        async with asyncio.timeout(min(START_SECONDS_MAX, (timeout or inf) / 2)):
            await wait_until(driver, have_joined)


async def propose(driver: ReplicaDriver, request: Reconfiguration) -> None:
    """Propose a view with the requested change, and wait until any new view is established."""
    core = driver.core
    promised = core.state.view
    add, remove = (tuple(map(driver.names.find_stored, x)) for x in (request.add, request.remove))
    primary = driver.names.find_stored(request.primary)
    core.reconfiguration = request._replace(add=add, remove=remove, primary=primary)
    try:
        core.propose_view()
        driver.poll()
        await wait_until(driver, lambda: core.state.view > promised)
        await catch_up(driver)
    finally:
        core.reconfiguration = None


def is_applied(request: Reconfiguration, status: StoreStatus) -> bool:
    """Return True if the cluster already is as `request` wants it."""
    return {*request.add} <= {*status.voters} and {*request.remove} <= {*status.removed}


def _has_caught_up(request: Reconfiguration, status: StoreStatus) -> bool:
    return {*request.add} <= {each.name for each in status.members if each.state == "present"}


def check_request(request: Reconfiguration, status: StoreStatus) -> None:
    """Raise UsageError if waiting would not be enough for `request` to be granted."""
    promoted = [name for name in request.add if name not in status.voters]
    for name in promoted:
        _check_candidate(name, status)
    if request.add and not promoted:
        # A spare takes the place of an absent voter by itself, so the replacement may be complete.
        if remaining := {*request.remove} & {*status.voters}:
            raise UsageError(
                f"{request.add[0]} is already a voter, so it cannot take the place of "
                f"{min(remaining)}: remove that member instead, or choose a spare"
            )
        return
    known = sorted({each.name for each in status.members})
    for name in request.remove:
        if name not in (status.voters if promoted else known):
            role, names = ("voter", status.voters) if promoted else ("member", known)
            raise UsageError(f"{name} is not a {role}; the {role}s are {', '.join(names)}")
    _check_majority(request, len(promoted), status)


def _check_candidate(name: str, status: StoreStatus) -> None:
    candidates = [each for each in status.members if each.name == name]
    if not candidates:
        others = sorted({each.name for each in status.members} - {*status.voters})
        raise UsageError(
            f"no member named {name} is running: start it first, then add it "
            f"(running members that are not voters: {', '.join(others) or 'none'})"
        )
    needs_store = any(each.is_durable for each in status.members if each.role == "voter")
    if needs_store and not any(each.is_durable for each in candidates):
        raise UsageError(
            f"{name} cannot vote in a durable cluster: restart it with its state on disk"
        )


def _check_majority(request: Reconfiguration, promoted: int, status: StoreStatus) -> None:
    kept = [
        each for each in status.members if each.role == "voter" and each.name not in request.remove
    ]
    total = len(kept) + promoted
    if not total:
        raise UsageError(f"cannot remove {request.remove[0]}: it is the only voter")
    missing = [each.name for each in kept if each.state != "present"]
    if total - len(missing) < majority(total):
        raise UsageError(
            f"the change would leave no working majority: {total - len(missing)} of {total} voters "
            f"would be present, and {majority(total)} are needed; first start, replace or remove "
            f"{', '.join(missing)}"
        )


async def move_primary(driver: ReplicaDriver, name: str) -> None:
    """Make a voter the primary. It has to catch up first, or all writers would wait for it.

    Raises:
        UsageError: If no running voter has that name.
    """
    while True:
        await catch_up(driver)
        status = await observe(driver)
        if status.primary == name:
            return
        running = {x.name: x for x in status.members if x.role == "voter" and x.state != "absent"}
        if status.is_available and driver.core.reconfiguration is None:
            if name not in running:
                raise UsageError(f"{name} is not a running voter: choose from {', '.join(running)}")
            if running[name].state == "present":
                await propose(driver, Reconfiguration(primary=name))
        if describe_cluster(driver).primary != name:
            await asyncio.sleep(RETRY_SECONDS)
