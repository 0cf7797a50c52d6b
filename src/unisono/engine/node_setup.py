"""What a node's settings require of its host.

A running daemon reports this about itself. For one that does not respond, `unisono doctor` derives
it from the configuration file.

At start-up, the daemon also waits briefly for one of its addresses to become usable.
"""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from unisono._base.ids import MS
from unisono._base.limits import IPC_MESSAGE_BYTES_MAX, MIB
from unisono._daemon.instance import Instance
from unisono._daemon.logs import log_files
from unisono._os.linux.sockets import is_bindable, socket_address
from unisono.engine.config.settings import Settings

if TYPE_CHECKING:
    from unisono.engine.status import SetupStatus

SHARED_MEMORY: Final = Path("/dev/shm")  # noqa: S108  where libqb keeps its rings
CLIENT_BYTES: Final = 4 * IPC_MESSAGE_BYTES_MAX
"""The shared memory for one more libqb connection: three rings and their headers."""
FREE_BYTES_MIN: Final = 16 * MIB
"""Less than this is nearly full, unless it is still a tenth of the file system."""
FREE_INODES_MIN: Final = 8
"""A libqb connection takes seven."""
ADDRESS_ATTEMPTS_MAX: Final = 10
ADDRESS_RETRY_SECONDS: Final = 0.1


def describe_setup(settings: Settings) -> "SetupStatus":
    """Return the addresses and the quorum options that `settings` configure."""
    linked, quorum = settings.transport.linked, settings.quorum
    ports = {0: settings.transport.port}
    if linked is not None:
        ports = {link.number: link.port for link in linked.links}
    order = quorum.auto_tie_breaker_node if quorum.auto_tie_breaker else ()
    return {
        "endpoints": [
            {"node": node.node_id, "link": link, "address": address, "port": ports[link]}
            for node in settings.nodes
            for link, address in enumerate(node.addresses)
            if address and link in ports
        ],
        "votes": sum(node.votes for node in settings.nodes) + quorum.device_votes,
        "adapts_votes": quorum.last_man_standing or quorum.allow_downscale,
        "has_tie_breaker": quorum.auto_tie_breaker,
        "tie_breaker_nodes": [] if isinstance(order, str) else list(order),
        "device_sync_timeout_ms": settings.ring.device_sync_timeout_ns // MS,
        "network_namespace": network_namespace(),
    }


def network_namespace() -> int:
    """Return the identity of this process's network namespace, or 0 if it is not known."""
    try:
        return Path("/proc/self/ns/net").stat().st_ino
    except OSError:
        return 0


def find_storage_problems(settings: Settings, instance: Instance) -> Iterator[str]:
    """Describe each directory of the daemon that is running out of space or inodes."""
    if not os.access(SHARED_MEMORY, os.W_OK, effective_ids=True):
        yield f"{SHARED_MEMORY} is not writable, so Corosync clients cannot connect"
    elif shortage := _shortage(SHARED_MEMORY, CLIENT_BYTES if settings.ipc_type == "shm" else 0):
        yield f"{SHARED_MEMORY}, which Corosync clients need in order to connect, {shortage}"
    directories = {Path(path).parent: "log" for path in log_files(settings.logging)}
    directories[Path(instance.state_dir(settings.state_dir))] = "state"
    for directory, purpose in directories.items():
        if shortage := _shortage(directory):
            yield f"the {purpose} directory {directory} {shortage}"


def _shortage(directory: Path, needed_bytes: int = 0) -> str:
    try:
        usage = os.statvfs(directory)
    except OSError:
        return ""  # the start checks report a directory that cannot be used
    free, total = usage.f_bavail * usage.f_frsize, usage.f_blocks * usage.f_frsize
    # A total of 0 means that the file system has no such limit.
    if total and free < max(needed_bytes, min(FREE_BYTES_MIN, total // 10)):
        return (
            f"is {'nearly ' if free else ''}full ({free // 1024:,} of {total // 1024:,} KiB free)"
        )
    if usage.f_files and usage.f_favail < FREE_INODES_MIN:
        return f"is out of inodes ({usage.f_favail} of {usage.f_files:,} free)"
    return ""


async def await_addresses(settings: Settings, stopped: "asyncio.Future[int]") -> None:
    """Wait up to a second for one of the local node's addresses to become bindable."""
    local_node = next(node for node in settings.nodes if node.node_id == settings.node_id)
    addresses = [address for address in local_node.addresses if address]
    for _ in range(ADDRESS_ATTEMPTS_MAX):
        if stopped.done() or any(map(_is_usable, addresses)):
            return
        await asyncio.sleep(ADDRESS_RETRY_SECONDS)


def _is_usable(address: str) -> bool:
    try:
        return is_bindable(socket_address(address, 0))
    except OSError:  # the interface of a link-local address does not exist
        return False
