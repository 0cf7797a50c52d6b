"""Stores which VMs last ran on this host, so that `on` finds them after all daemons restart."""

import asyncio
import json
from pathlib import Path
from typing import Final

from msgspec import convert

from unisono._fencing.daemon.host_group import HostGroup
from unisono._linux.atomic_file import write_atomically

FILE_NAME: Final = "placement.json"
RETRY_SECONDS: Final = 10.0


class PlacementFile:
    """Keeps a file equal to `HostGroup.claims`."""

    def __init__(self, state_dir: Path, group: HostGroup) -> None:
        """Load the claims into `group`. A damaged file is logged and replaced."""
        self._path = state_dir / FILE_NAME
        self._group = group
        try:
            group.claims = convert(json.loads(self._path.read_bytes()), dict[str, int])
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as reason:
            group.log(f"cannot read {self._path}; `on` may choose another host: {reason}")
        self._stored = group.claims

    async def run(self) -> None:
        """Store every change until cancelled."""
        while True:
            if not await self.save():
                await asyncio.sleep(RETRY_SECONDS)
            elif self._group.claims == self._stored:
                await self._group.next_change()

    async def save(self) -> bool:
        """Write the claims if they have changed; return False if that fails."""
        claims = self._group.claims
        if claims != self._stored:
            data = json.dumps(claims).encode()
            try:
                await asyncio.to_thread(write_atomically, self._path, data, mode=0o600)
            except (OSError, RuntimeError) as reason:  # RuntimeError: no thread can start
                self._group.log(f"cannot write {self._path}: {reason}")
                return False
            self._stored = claims
        return True
