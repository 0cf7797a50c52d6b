"""Decides the answer to a `monitor` request.

Pacemaker stops a device whose monitor fails, does not start it again by itself, and may no longer
fence with it. The answer is therefore a failure only if the device is useless: none of the VMs that
it serves can be fenced. A lesser problem is a success whose reason is a warning.
"""

import asyncio
from typing import Final

from unisono.fencing.core.access import Access, Source
from unisono.fencing.core.backend import AMBIGUOUS_TEXT, Backend, Machine, Outcome, Result
from unisono.fencing.wire.protocol import DEVSTATUS

GRACE_SECONDS: Final = 3.0
"""How long a failure may take to clear, as in a restart of libvirtd. Pacemaker tries four times."""
POLL_SECONDS: Final = 0.5
NAMES_MAX: Final = 5
"""Maximum number of VMs that one warning names."""


async def monitor(
    backend: Backend, access: Access, source: Source, target: str, request: str
) -> Result:
    """Return the result of `assess`, after giving a failure some time to clear."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + GRACE_SECONDS
    while True:
        result = await assess(backend, access, source, target, request)
        if result.outcome is not Outcome.FAILED or loop.time() >= deadline:
            return result
        await asyncio.sleep(POLL_SECONDS)


async def assess(
    backend: Backend, access: Access, source: Source, target: str, request: str
) -> Result:
    """Check the VM `target` or, if there is no such VM, all those that `source` may fence."""
    local = await backend.execute(DEVSTATUS, "", request)
    is_healthy = local.outcome is Outcome.DONE
    conflicts = backend.find_conflicts()
    if local.outcome is Outcome.SILENT or (
        is_healthy and not (conflicts or backend.find_unfenceable())
    ):
        return local
    inventory = await backend.inventory()
    reasons = backend.find_unfenceable()
    errors = [*inventory.errors] if is_healthy else [local.reason]
    served = access.visible(source, inventory.machines)
    served = [vm for vm in served if target and _is_named(vm, target)] or served
    blocked = [*dict.fromkeys(vm.name for vm in served if vm.name in reasons)]
    problems = [f"{name} cannot be fenced: {reasons[name]}" for name in blocked[:NAMES_MAX]]
    if len(blocked) > NAMES_MAX:
        problems.insert(0, f"{len(blocked)} VMs cannot be fenced")
    problems += sorted({conflicts[vm.name] for vm in served if vm.name in conflicts})[:NAMES_MAX]
    if errors:  # they can name the VMs of other groups
        problems += errors if access.allows_all else ["a hypervisor is not responding"]
    # A VM that seems to be off may be running on the hypervisor that does not respond.
    # A device that does not use an ambiguous name as its target may well use UUIDs.
    stuck = {name for name in blocked if reasons[name] != AMBIGUOUS_TEXT or name == target}
    is_useful = any(vm.name not in stuck and (vm.is_on or not errors) for vm in served)
    outcome = Outcome.DONE if is_useful or not problems else Outcome.FAILED
    if is_healthy and local.reason:  # a warning, which must not fail the device
        problems.append(local.reason)
    return Result(outcome, "; ".join(problems))


def _is_named(vm: Machine, target: str) -> bool:
    return vm.name == target or vm.uuid == target.lower()
