"""`unisono auth keyring` on a member: the ring's key rotation, and the checks that a store adds."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from msgspec import DecodeError, Struct, msgpack
from msgspec.structs import replace

from unisono._base.errors import Unavailable, UsageError
from unisono._base.limits import KEYRING_SECONDS_MAX
from unisono._os.linux.key_file import KEY_BYTES
from unisono.engine.wire.stream_protocol import Verb
from unisono.replication.driver import ReplicaDriver
from unisono.store.server.keyring import KeyReport, Keyring

SURVEY_SECONDS: Final = 5.0
SETTLE_SECONDS: Final = 6.0
"""How long `remove` waits for clients that have yet to notice their new credentials."""
RETRY_SECONDS: Final = 0.25
_ANSWER_SHARE: Final = 0.9
"""Part of the timeout is left over, so that the caller learns which members are late."""
_VERBS: Final = {"install": Verb.INSTALL, "use": Verb.USE, "remove": Verb.REMOVE}
_ON_DAEMON: Final = (
    "this member is on a daemon, and follows its key file. If that is the daemon's, run the "
    "command on a node, without --url. Otherwise change the files on each node, as "
    "docs/how-to/rotate-keys.md describes"
)


class KeyCensus(Struct, frozen=True):
    """The keys of all members, and the clients that depend on them."""

    keys: dict[str, str]
    """The fingerprints, by role, on the member that was asked."""
    members: list[KeyReport]
    absent: list[str]
    """The voters and the running members that have not reported."""

    @property
    def previous(self) -> str:
        """The previous key, if any. A member that has started with the new key lacks it."""
        return max(each.keys.get("previous", "") for each in self.members)

    def find_outdated(self) -> list[str]:
        """Return the members whose configured key is not the active one."""
        return [x.name for x in self.members if x.configured != x.keys.get("active", "")]

    def find_clients(self, key: str) -> list[str]:
        """Return the clients that are connected with `key`, or have never shown another."""
        users = {user for each in self.members for user in each.clients}
        found = {f"{user.name} at {user.host}" for user in users if user.key == key and user.host}
        settled = {user.name for user in users if user.key != key or user.host}
        return sorted(found | {f"{x.name} (not connected)" for x in users if x.name not in settled})

    def explain_removal(self, key: str) -> Iterator[str]:
        """Yield each way in which the removal of `key` would shut out a client or a member."""
        if not any(key in each.keys.values() for each in self.members):
            return
        if clients := self.find_clients(key):
            yield (
                f"clients still have its credentials: {', '.join(clients)}. Replace their files; "
                "an idle client notices that at its next call"
            )
        if key == self.keys.get("next"):
            return
        if self.absent:
            yield (
                f"members are absent, and may lack the new key: {', '.join(self.absent)}. Start "
                "them, or remove them with `unisono admin remove-member`"
            )
        if names := [x.name for x in self.members if x.keys.get("active") == key]:
            yield f"it is the active key of {', '.join(names)}. Check their key files and logs"


async def take_census(driver: ReplicaDriver, keyring: Keyring) -> KeyCensus:
    """Ask all members about their keys."""
    reports, silent = [], []
    for (node, pid), data in (await driver.survey.ask(SURVEY_SECONDS)).items():
        try:
            report = msgpack.decode(data, type=KeyReport)
            reports.append(replace(report, name=driver.names.show(report.name)))
        except (DecodeError, UnicodeError, RecursionError):
            silent.append(f"process {pid} on node {node}")
    if not reports:
        raise Unavailable("no member has reported its keys, because the ring is not running")
    configurations = driver.core.state.configurations
    voters = {driver.names.show(voter.name) for each in configurations for voter in each.voters}
    absent = sorted(voters - {each.name for each in reports}) or silent
    if not voters and len(reports) < driver.core.settings.size:
        absent = absent or ["those that have yet to join"]
    reports.sort(key=lambda each: each.name)
    return KeyCensus(keyring.fingerprints, reports, absent)


async def _check_removal(driver: ReplicaDriver, keyring: Keyring, key: str, seconds: float) -> str:
    """Return why a key, by default the previous one, should not be removed yet, or ""."""
    now = asyncio.get_running_loop().time
    deadline = now() + min(seconds / 2, SETTLE_SECONDS)
    key = key or (await take_census(driver, keyring)).previous
    while reasons := [*(await take_census(driver, keyring)).explain_removal(key)]:
        if now() >= deadline:
            return "\n- ".join([f"key {key} is still needed (--force overrides):", *reasons])
        await asyncio.sleep(RETRY_SECONDS)
    return ""


async def rotate(
    driver: ReplicaDriver,
    keyring: Keyring,
    step: str,
    argument: bytes,
    *,
    force: bool,
    seconds: float | None,
) -> dict[str, Any]:
    """Run a step, and return a response in which `text` explains a failure.

    Besides the ring's steps, there are "generate", which installs a key that the caller never
    sees, and "check", which only makes the checks of "remove".
    """
    now = asyncio.get_running_loop().time
    seconds = min(KEYRING_SECONDS_MAX, seconds or KEYRING_SECONDS_MAX)
    deadline = now() + seconds * _ANSWER_SHARE
    if step not in {"check", "generate", *_VERBS}:
        raise UsageError(f"invalid step {step!r}: expected check, generate, {', '.join(_VERBS)}")
    if step == "check":
        return {"text": await _check_removal(driver, keyring, argument.hex(), seconds)}
    if keyring.rotate is None:
        return {"text": _ON_DAEMON if keyring.keys else "this member has no key: use --key-file"}
    if (strangers := driver.mismatches) and not force:
        text = "this would also change the keys of members that are left out (--force overrides):"
        return {"text": "\n- ".join([text, *strangers])}
    if step == "generate":
        step, argument = "install", os.urandom(KEY_BYTES)
    is_checked = step == "remove" and not force and argument.hex() != keyring.fingerprints["active"]
    if is_checked and (problem := await _check_removal(driver, keyring, argument.hex(), seconds)):
        return {"text": problem}
    seconds = max(deadline - now(), RETRY_SECONDS)
    response = await keyring.rotate(_VERBS[step], argument, force=force, seconds=seconds)
    if step != "install" and "text" not in response:
        with suppress(Unavailable):
            response["outdated"] = (await take_census(driver, keyring)).find_outdated()
    return response
