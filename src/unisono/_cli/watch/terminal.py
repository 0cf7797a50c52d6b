"""The terminal front end of `unisono status --watch`, rendered with rich.

Text from the cluster is never interpreted as markup or control characters. If the output is not a
terminal, each update is printed as plain text.
"""

import asyncio
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from unisono._cli.watch.history import History
from unisono._cli.watch.poll import now, poll
from unisono._cli.watch.snapshot import Daemon, Event, Node, Snapshot
from unisono._linux.command import EXIT_INTERRUPTED
from unisono._runtime.printable import printable

STYLE_OK: Final = "green"
STYLE_ERROR: Final = "bold red"
STYLE_DIM: Final = "dim"
UNKNOWN: Final = "unknown"
GROUPS_SHOWN_MAX: Final = 8
"""Maximum number of groups to list, so that the events below them stay on screen."""
EVENTS_SHOWN_MAX: Final = 10


def watch(instance: Path | None, seconds: float) -> int:
    """Show the live view until interrupted, and return the exit status."""
    with suppress(asyncio.CancelledError):
        asyncio.run(_watch(instance, seconds, Console(highlight=False)))
    return EXIT_INTERRUPTED


async def _watch(instance: Path | None, seconds: float, console: Console) -> None:
    history = History(now())
    if not console.is_terminal or console.is_dumb_terminal:
        async for _ in poll(instance, history, seconds):
            print(render_plain(history.snapshot, console), flush=True)
        return
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    with Live(console=console, screen=True, auto_refresh=False) as live:
        async for _ in poll(instance, history, seconds):
            live.update(render(history.snapshot), refresh=True)


def render_plain(snapshot: Snapshot, console: Console) -> str:
    """Render a snapshot as plain text."""
    with console.capture() as capture:
        console.print(render(snapshot))
    return "\n".join(line.rstrip() for line in capture.get().splitlines()) + "\n"


def render(snapshot: Snapshot) -> RenderableType:
    """Render a snapshot. The most important parts come first, since the screen crops the rest."""
    return Group(*_parts(snapshot))


def _parts(snapshot: Snapshot) -> Iterator[RenderableType]:
    daemon = snapshot.daemon
    yield _headline(snapshot)
    if snapshot.error:
        yield Text(printable(snapshot.error), STYLE_ERROR)
    if daemon is not None:
        yield Text(_format_summary(daemon), STYLE_DIM)
        yield from (Text(printable(warning), STYLE_ERROR) for warning in daemon.warnings)
    yield Text("\nnodes", "bold")
    yield _nodes(daemon.nodes) if daemon else Text(f"  {UNKNOWN}", STYLE_DIM)
    yield Text("\nper second", "bold")
    yield _rates(snapshot.rates) if snapshot.rates is not None else Text(f"  {UNKNOWN}", STYLE_DIM)
    yield Text("\ngroups", "bold")
    yield _groups(daemon) if daemon else Text(f"  {UNKNOWN}", STYLE_DIM)
    yield Text("\nrecent events", "bold")
    yield _events(snapshot.events)


def _headline(snapshot: Snapshot) -> Text:
    daemon = snapshot.daemon
    line = Text().append(time.strftime("%H:%M:%S  ", time.localtime(snapshot.time)), STYLE_DIM)
    if daemon is None:
        return line.append("cluster state unknown", STYLE_ERROR)
    line.append(printable(daemon.cluster) or "(unnamed cluster)", "bold")
    quorum_text, style = ("quorate", STYLE_OK) if daemon.quorate else ("NO QUORUM", STYLE_ERROR)
    line.append("  ").append(quorum_text, style)
    return line.append(f": {printable(daemon.quorum_reason)}" if daemon.quorum_reason else "")


def _format_summary(daemon: Daemon) -> str:
    return (
        f"seen from node {daemon.node_id}, ring {daemon.ring} {daemon.state}, "
        f"transport {daemon.transport}, daemon up {daemon.uptime_seconds:.0f} s"
    )


def _table(*styles: str) -> Table:
    """Create a borderless table with one column per style."""
    table = Table(box=None, show_header=False, padding=(0, 1), pad_edge=True)
    for style in styles:
        table.add_column(style=style, overflow="fold")
    return table


def _nodes(nodes: tuple[Node, ...]) -> Table:
    table = _table("", "", "", STYLE_DIM)
    for node in nodes:
        state = Text("member", STYLE_OK) if node.is_member else Text("not a member", STYLE_ERROR)
        table.add_row(f"node {node.node_id}", state, _links(node), Text(" ".join(node.addresses)))
    return table


def _links(node: Node) -> Text:
    """Format one line per link, or the reason why there are no links."""
    if node.is_local:
        return Text("local node", STYLE_DIM)
    if not node.links:
        return Text(node.note or f"links {UNKNOWN}", STYLE_DIM)
    lines = []
    for link in node.links:
        latency = "" if link.latency_ms is None else f"{link.latency_ms:8.2f} ms"
        style = "" if link.state == "up" else STYLE_ERROR
        lines.append(Text(f"link {link.number} {link.state}{latency}", style))
    return Text("\n").join(lines)


def _rates(rates: dict[str, float]) -> Table:
    """Lay out the rates in a table, two per row."""
    table = Table(box=None, show_header=False, padding=(0, 1), pad_edge=True)
    for _ in range(2):
        table.add_column()
        table.add_column(justify="right", min_width=9)
    cells = [text for name, rate in rates.items() for text in (name, f"{rate:,.1f}")]
    for start in range(0, len(cells), 4):
        table.add_row(*cells[start : start + 4])
    return table


def _groups(daemon: Daemon) -> RenderableType:
    if not daemon.groups:
        return Text("  none", STYLE_DIM)
    table = _table("", STYLE_DIM)
    listed = daemon.groups[:GROUPS_SHOWN_MAX]
    for group in listed:
        size = f"{group.size} process{'es' * (group.size != 1)}"
        table.add_row(Text(printable(group.name)), size)
    if daemon.groups_total > len(listed):
        table.add_row(f"and {daemon.groups_total - len(listed)} more", "")
    return table


def _events(events: tuple[Event, ...]) -> RenderableType:
    table = _table(STYLE_DIM, "")
    for event in events[:EVENTS_SHOWN_MAX]:
        style = "" if event.is_good is None else STYLE_OK if event.is_good else STYLE_ERROR
        time_text = time.strftime("%H:%M:%S", time.localtime(event.time))
        table.add_row(time_text, Text(printable(event.text), style))
    return table if events else Text(f"  {UNKNOWN}", STYLE_DIM)
