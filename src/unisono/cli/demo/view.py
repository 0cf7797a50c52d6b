"""Output of the demo: a live display on a terminal, and plain lines elsewhere."""

import math
import os
import time
from collections.abc import Sequence
from typing import Final, NamedTuple, TextIO, TypeAlias

FRAME_INTERVAL_SECONDS: Final = 0.1
PLAIN_INTERVAL_SECONDS: Final = 2.0
PHASE_WIDTH: Final = 20
DISPLAY_WIDTH_MAX: Final = 100


class Progress(NamedTuple):
    """The current state of the demo."""

    nodes: Sequence[Sequence[str]]
    """One table row for each node."""
    fraction: float
    """Elapsed fraction of the writing time, from 0 to 1."""
    phase: str
    summary: str


def supports_live_output(stream: TextIO) -> bool:
    """Return True if `stream` is a terminal that supports cursor movement."""
    return stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"


class PlainView:
    """Output without escape sequences, for pipes and log files."""

    def __init__(self) -> None:
        self._updated_at = -math.inf

    def log(self, line: str) -> None:
        """Print a line."""
        print(line, flush=True)

    def update(self, progress: Progress) -> None:
        """Print a progress line, at most once per `PLAIN_INTERVAL_SECONDS`."""
        now = time.monotonic()
        if now - self._updated_at >= PLAIN_INTERVAL_SECONDS:
            self._updated_at = now
            self.log(f"{progress.fraction:4.0%}  {progress.phase:<{PHASE_WIDTH}}{progress.summary}")

    def close(self) -> None:
        """Do nothing, since plain output leaves no terminal state to restore."""


class TerminalView:
    """A table of nodes and a progress bar, redrawn in place below the logged lines."""

    def __init__(self, stream: TextIO | None = None) -> None:
        from rich.console import Console
        from rich.live import Live

        self._console = Console(file=stream, force_terminal=True, markup=False, highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, transient=True)
        self._live.start()
        self._updated_at = -math.inf

    def log(self, line: str) -> None:
        """Print a line above the live display."""
        self._console.print(line, emoji=False, soft_wrap=True)

    def update(self, progress: Progress) -> None:
        """Redraw the live display, at most once per `FRAME_INTERVAL_SECONDS`."""
        from rich.console import Group
        from rich.progress_bar import ProgressBar
        from rich.table import Column, Table

        now = time.monotonic()
        if now - self._updated_at < FRAME_INTERVAL_SECONDS:
            return
        self._updated_at = now
        nodes = Table.grid("", Column(min_width=11), Column(justify="right"), padding=(0, 2))
        for row in progress.nodes:
            nodes.add_row(*row)
        bar = Table.grid(
            Column(width=PHASE_WIDTH, no_wrap=True), Column(ratio=1), Column(no_wrap=True)
        )
        bar.width = min(self._console.width - 1, DISPLAY_WIDTH_MAX)
        bar.add_row(
            progress.phase,
            ProgressBar(total=1.0, completed=progress.fraction),
            f" {progress.fraction:4.0%} {progress.summary}",
        )
        self._live.update(Group(nodes, bar), refresh=True)

    def close(self) -> None:
        """Erase the live display and show the cursor again."""
        self._live.stop()


View: TypeAlias = PlainView | TerminalView
