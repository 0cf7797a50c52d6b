"""What corosync-qdevice knows about its arbiter and its heuristics, for the daemon's status.

Through libvotequorum, it only tells the daemon whether it votes. The reason is available on its
control socket, which neither the exporter of metrics nor an ordinary user may open, so the daemon
asks for them. The answer never affects quorum. See corosync-qdevice-tool(8), and
qdevices/qdevice-net-ipc-cmd.c in corosync-qdevice.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from unisono.engine.status import ArbiterStatus

CONTROL_SOCKET: Final = Path("/run/corosync-qdevice/corosync-qdevice.sock")
POLL_SECONDS: Final = 1.0
ANSWER_SECONDS_MAX: Final = 2.0
ANSWER_BYTES_MAX: Final = 64 * 1024
"""Enough for its lists of 384 nodes."""


def parse_answer(text: str) -> "ArbiterStatus | None":
    """Return the facts in an answer to `status`, or None if it does not describe an arbiter."""
    lines = (line.partition(":") for line in text.split("\n"))
    fields = {name: value.strip() for name, _, value in lines}
    if not {"OK", "QNetd host", "State"} <= fields.keys():
        return None
    return {
        "address": fields["QNetd host"],
        "connected": fields["State"] == "Connected",
        "heuristics_pass": {"Pass": True, "Fail": False}.get(fields.get("Heuristics result", "")),
    }


async def ask(path: Path) -> "ArbiterStatus | None":
    """Return what the corosync-qdevice at `path` reports, or None if it gives no usable answer."""
    answer = b""
    try:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            reader, writer = await asyncio.open_unix_connection(path)
            with closing(writer):
                writer.write(b"status\n")
                while chunk := await reader.read(ANSWER_BYTES_MAX):
                    answer += chunk
                    if len(answer) > ANSWER_BYTES_MAX:
                        return None
    except OSError:
        return None
    return parse_answer(answer.decode(errors="replace"))


class ArbiterMonitor:
    """Asks corosync-qdevice regularly. `get_state` returns its state as `describe_device` does."""

    def __init__(self, get_state: Callable[[], str], path: Path = CONTROL_SOCKET) -> None:
        self._get_state = get_state
        self._path = path
        self._task: asyncio.Task[None] | None = None
        self._answer: ArbiterStatus | None = None
        self._state_when_asked = ""

    def set_enabled(self, *, is_enabled: bool) -> None:
        """Start or stop asking. This is idempotent."""
        if is_enabled and self._task is None:
            self._task = asyncio.create_task(self._poll())
        elif not is_enabled and self._task is not None:
            self._task.cancel()
            self._task = self._answer = None

    def status(self) -> "ArbiterStatus | None":
        """Return the latest answer, unless it predates a change of the vote.

        An arbiter that has just died would otherwise seem to have voted for another partition.
        """
        return self._answer if self._get_state() == self._state_when_asked else None

    async def _poll(self) -> None:
        while True:
            state = self._get_state()
            self._answer = await ask(self._path) if state in ("votes", "abstains") else None
            self._state_when_asked = state
            await asyncio.sleep(POLL_SECONDS)
