"""Verifies that libvirtd calls the hook, and notices when that may have changed.

A file proves nothing, because libvirtd looks for hooks only at start-up and on SIGHUP. The monitor
therefore asks libvirtd to start a test VM. This daemon refuses it, and the hook is active if the
daemon was asked and libvirt reports a failed hook. The text of that error proves nothing, because
libvirt quotes only one refusal if several daemons have a hook.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls
from unisono._os.linux.files import sync_directory, write_atomically
from unisono.fencing.core.hook_script import PROBE_NAME, PROBE_UUID
from unisono.fencing.daemon.hypervisors.libvirt_domains import has_failed
from unisono.fencing.daemon.hypervisors.libvirt_events import load_libvirt

POLL_SECONDS: Final = 1.0
RETRY_SECONDS_MAX: Final = 60.0
"""Longest interval between tests of an inactive hook. Each one leaves a line in libvirt's log."""
PROBE_SECONDS_MAX: Final = 10.0
PROBE_XML: Final = f"""
<domain type='{{}}'><name>{PROBE_NAME}</name><uuid>{PROBE_UUID}</uuid><memory>16384</memory>
<os><type>hvm</type><kernel>/nonexistent/{PROBE_NAME}</kernel></os></domain>"""
"""A VM that fails to start even without the hook."""
BEING_REMOVED: Final = "it is being removed"
NOT_INSTALLED: Final = "it is not installed: run `unisono fence hook install`"


class HookMonitor:
    """The state of this host's libvirt hook."""

    def __init__(self, log: Callable[[str], None], unused: Path, path: Path) -> None:
        """Create the monitor. The file `unused` may exist only while no host relies on the hook."""
        self._unused = unused
        self.backends: Sequence[tuple[str, str]] = ()
        """The kind and location of each hypervisor. The hook must guard all of them."""
        self.refused_probes = 0
        """How often the hook has asked this daemon about the test VM."""
        self.problem = NOT_INSTALLED
        """The reason why the latest test failed, or ""."""
        self.on_change: Callable[[], None] = lambda: None
        self._log = log
        self._path = path
        self._verified: object = None
        self._released: object = None
        self._lock = asyncio.Lock()
        self._calls = BlockingCalls("hook test", 1)
        self._files = BlockingCalls("hook state", 1)

    @property
    def is_installed(self) -> bool:
        """Whether the hook's file exists."""
        return self._version() is not None

    def active_version(self) -> object:
        """Return a value that identifies the verified hook, or None if there is none right now."""
        return self._verified if self._verified and self._verified == self._version() else None

    def release(self) -> None:
        """Stop relying on the hook, because it is about to be removed."""
        self._released, self._verified = self._version(), None

    async def mark_unused(self) -> None:
        """Record that the cluster has learned of `release`; raise OSError on failure."""
        async with self._lock:
            if self._released == self._version():
                await self._files.run(partial(write_atomically, self._unused, b"", mode=0o600))

    async def list_failed_autostarts(self) -> dict[str, str]:
        """Return the names by UUID of the autostart VMs that the hook may have refused.

        Raises:
            OSError: If libvirtd is not running.
        """
        uris = [uri for kind, uri in self.backends if kind == "libvirt" and self.is_installed]
        return {k: v for uri in uris for k, v in await self._calls.run(_list_failed, uri)}

    def _version(self) -> object:
        try:
            file, directory = self._path.stat(), self._path.parent.stat()
        except OSError:
            return None
        return file.st_ino, file.st_ctime_ns, directory.st_ctime_ns, tuple(self.backends)

    async def run(self) -> None:
        """Test the hook whenever its file changes, and with back-off while it is inactive."""
        loop = asyncio.get_running_loop()
        tested, delay, retry_at = None, POLL_SECONDS, 0.0
        while True:
            version = self._version()
            if version != tested or (self.problem and loop.time() >= retry_at):
                delay = min(2 * delay, RETRY_SECONDS_MAX) if version == tested else POLL_SECONDS
                await self.verify()
                tested, retry_at = version, loop.time() + delay
            await asyncio.sleep(POLL_SECONDS)

    def close(self) -> None:
        """Stop the worker threads."""
        self._calls.close()
        self._files.close()

    async def verify(self) -> None:
        """Test the hook, unless it has passed the test and has not changed since."""
        async with self._lock:
            if self.active_version():
                return
            version = self._version()
            problem = await self._find_problem(version)
            if not problem and version == self._released:
                problem = BEING_REMOVED
            self._verified = None if problem else version
            if problem != self.problem:
                self._log(f"the libvirt hook is {'inactive: ' + problem if problem else 'active'}")
            self.problem = problem
            if not problem:
                self.on_change()

    async def _find_problem(self, version: object) -> str:
        if version is None:
            return NOT_INSTALLED
        if version == self._released:
            return BEING_REMOVED
        if not self.backends or any(kind != "libvirt" for kind, _ in self.backends):
            return "it cannot guard backends other than libvirt"
        try:
            async with asyncio.timeout(PROBE_SECONDS_MAX):
                await self._files.run(_delete, self._unused)
        except (OSError, TooManyCalls) as reason:
            return f"cannot delete {self._unused}: {str(reason) or 'timed out'}"
        for _, uri in self.backends:
            try:
                async with asyncio.timeout(PROBE_SECONDS_MAX):
                    if problem := await self._calls.run(_probe, uri, lambda: self.refused_probes):
                        return f"{uri}: {problem}"
            except (TimeoutError, TooManyCalls):
                return f"{uri} is not responding"
        return ""


def _delete(path: Path) -> None:
    if path.exists():  # a read-only file system refuses even to delete a missing file
        path.unlink()
        sync_directory(path.parent)


def _list_failed(uri: str) -> list[tuple[str, str]]:
    libvirt = load_libvirt()
    flags = libvirt.VIR_CONNECT_LIST_DOMAINS_AUTOSTART | libvirt.VIR_CONNECT_LIST_DOMAINS_INACTIVE
    try:
        with closing(libvirt.open(uri or None)) as connection:
            found = connection.listAllDomains(flags)
            return [(each.UUIDString(), each.name()) for each in found if has_failed(libvirt, each)]
    except libvirt.libvirtError as error:
        raise OSError(str(error)) from error


def _probe(uri: str, count_refusals: Callable[[], int]) -> str:
    """Return "" if this daemon's hook refuses the test VM, or else the reason. This blocks."""
    libvirt = load_libvirt()
    try:
        connection = libvirt.open(uri or None)
    except libvirt.libvirtError as error:
        return f"cannot connect: {error}"
    flags = libvirt.VIR_DOMAIN_START_PAUSED | libvirt.VIR_DOMAIN_START_AUTODESTROY
    errors = []
    try:
        for kind in ("qemu", "kvm"):
            before = count_refusals()
            try:
                connection.createXML(PROBE_XML.format(kind), flags)
            except libvirt.libvirtError as error:
                if error.get_error_code() == libvirt.VIR_ERR_HOOK_SCRIPT_FAILED:
                    if count_refusals() > before:
                        return ""
                    errors.append(str(error))
    finally:
        with suppress(libvirt.libvirtError):
            connection.close()
    return errors[0] if errors else "libvirtd does not call it: reload libvirtd"
