"""The check that no ignored part of fence_virt.conf has restricted who may fence what.

fence_virtd ignores names that are misspelt or misplaced, and all but the last of repeated ones.
Most of that is harmless, and deserves a warning. But the file is refused if the default that
applies instead is more permissive, as when a misspelt `groups` lets every VM fence all others.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from unisono._base.config.directive import Block
from unisono._base.config.grammar import Diagnostics, Location, printable, resembles
from unisono.fencing.core.schema import (
    DEFAULT_KEY_FILE,
    FencingSettings,
    MulticastSettings,
    SerialSettings,
    SignedSettings,
)

_PERMISSIVE_VALUES: Final = {
    "insecure": "yes", "single_host": "yes", "start_on_reboot": "yes", "unknown": "off",
}  # fmt: skip


def reject_lost_restrictions(
    ignored: Iterable[tuple[str, Location]], settings: FencingSettings, report: Diagnostics
) -> None:
    """Report an error for each ignored key or section that is named like an absent restriction."""
    risks = dict(_list_absent(settings))
    for name, location in ignored:
        if meant := next((each for each in risks if resembles(name, each)), None):
            reason = (
                f"has no effect, so {risks[meant]}; delete it, or correct its name and position, "
                "and write each section once"
            )
            report.error(location, printable(name), reason)


def reject_contradictions(daemon: Block) -> None:
    """Report an error if the last of several values for a key is the only permissive one."""
    for name, value in _PERMISSIVE_VALUES.items():
        given = {text for key, text, _ in daemon.all if key == name}
        if daemon.text(name) == value and len(given) > 1:
            daemon.error(name, f'found "{value}" after another value; delete one of the lines')


def _list_absent(settings: FencingSettings) -> Iterator[tuple[str, str]]:
    """Yield the name of each restriction that is not in force, and what happens without it."""
    if settings.groups is None:
        for name in "group", "uuid":
            yield name, "any agent with a key could fence any VM"
    if settings.cluster is None:
        yield "cluster", "this host would answer without asking the others"
    for listener in settings.listeners:
        if isinstance(listener, SignedSettings) and listener.key:
            if listener.key.files[0] == DEFAULT_KEY_FILE:
                yield "key_file", f"the holders of {DEFAULT_KEY_FILE} could fence the VMs"
        if isinstance(listener, SerialSettings) and not listener.directory:
            yield "path", "every VM with a socket device could send requests"
        if isinstance(listener, MulticastSettings):
            if not listener.interface:
                yield "interface", "requests would be accepted on all interfaces"
            if not listener.callback_networks:
                yield "callback_networks", "agents would be called back on any of its networks"
            if listener.callback_ports == (range(1, 65_536),):
                yield "callback_ports", "agents would be called back on any port"
