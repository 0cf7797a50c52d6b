"""Record the images in the documentation: the demo, the simulator's report and `unisono view`.

Usage: draw_pictures.py [demo] [simulator] [view] [store]

Without arguments, all images are recorded. The web pages require Chromium. The images show real
runs and are not reproducible, so run this script by hand when the output changes.
"""

import asyncio
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from html import escape
from itertools import groupby
from pathlib import Path
from typing import Final

from unisono import blocking
from unisono.cli.demo.local_cluster import (
    Daemon,
    StoreMember,
    await_members,
    end_lock_delay,
    make_daemons,
    private_directory,
)
from unisono.testing import Cluster, Process

PROGRAM: Final = Path(sys.executable).with_name("unisono")
TARGET: Final = Path(__file__).resolve().parents[1] / "docs" / "_static"
COLUMNS: Final = 80
DEMO: Final = ("dev", "demo")
FRAME_SECONDS: Final = 0.25
"""Screen updates within this interval are merged into one frame."""
FINAL_FRAME_SECONDS: Final = 10.0
"""How long the final frame is shown. The animation begins with it, for readers who do not wait."""
CHARACTER_SIZE: Final = (8.4, 18)
MARGIN: Final = (20, 44)
FONT: Final = "ui-monospace,SFMono-Regular,Menlo,Consolas,'DejaVu Sans Mono',monospace"
PAGE_SIZE: Final = "1280,672"
VIEW_SIZE: Final = "1200,1180"
STORE_SIZE: Final = "1200,1330"
VIEW_SECONDS: Final = 30
"""How long to watch the cluster before and after a node begins to hang."""
VIEW_PAUSES: Final = 3

STYLES: Final = {
    "1": 'font-weight="bold" fill="#ffffff"',
    "1;36": 'font-weight="bold" fill="#6cd0e8"',
    "32": 'fill="#5fd783"',
}
"""The SVG attributes for each style that the demo uses."""
STYLED: Final = re.compile(r"\x1b\[([0-9;]+)m(.*?)\x1b\[0m")


def screen(output: str) -> list[str]:
    """Return the lines that a terminal shows, given that the demo redraws only whole lines."""
    lines = output.replace("\x1b[K", "").split("\n")
    return [line.rstrip("\r").rpartition("\r")[2] for line in lines]


def record(arguments: tuple[str, ...]) -> list[tuple[float, list[str]]]:
    """Run `unisono` in a pseudo-terminal and return the start time and lines of each frame."""
    process, terminal = pty.fork()
    if process == 0:
        os.environ.update(TERM="xterm", NO_COLOR="", PATH=os.defpath)  # as under `make demo`
        os.execv(PROGRAM, ["unisono", *arguments])
    output = b"$ make demo\n"
    start = time.monotonic()
    frames = [(0.0, screen(output.decode()))]
    while True:
        try:
            output += os.read(terminal, 65_536)
        except OSError:  # EIO: the program has exited
            break
        now = time.monotonic() - start
        if now - frames[-1][0] < FRAME_SECONDS:
            frames[-1] = (frames[-1][0], screen(output.decode()))
        else:
            frames.append((now, screen(output.decode())))
    if os.waitpid(process, 0)[1] != 0:
        sys.exit(f"the demo has failed:\n{output.decode()}")
    return frames


def animate(frames: list[tuple[float, list[str]]]) -> str:
    """Convert recorded frames to an animated SVG image."""
    seconds = frames[-1][0] + FINAL_FRAME_SECONDS
    height = max(len(lines) for _, lines in frames) - 1
    elements = []
    for row in range(height):
        texts = [(at, lines[row] if row < len(lines) else "") for at, lines in frames]
        spans = [
            (next(group)[0], text) for text, group in groupby(texts, key=lambda frame: frame[1])
        ]
        ends = [at for at, _ in spans[1:]] + [seconds]
        for (begin, text), end in zip(spans, ends, strict=True):
            if text.strip():
                elements.append(draw(row, text.rstrip(), begin / seconds, end / seconds, seconds))
    width = round(COLUMNS * CHARACTER_SIZE[0] + 2 * MARGIN[0])
    pixel_height = height * CHARACTER_SIZE[1] + MARGIN[1] + 12
    dots = "".join(
        f'<circle cx="{20 + 18 * n}" cy="18" r="5.5" fill="{colour}"/>'
        for n, colour in enumerate(("#ff5f57", "#febc2e", "#28c840"))
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {pixel_height}" '
        f'width="{width}" height="{pixel_height}" role="img" aria-label="The demo in a terminal">\n'
        f'<rect width="{width}" height="{pixel_height}" rx="8" fill="#1b1f27"/>{dots}\n'
        f'<g font-family="{FONT}" font-size="14" fill="#d6dbe4">\n'
        + "\n".join(elements)
        + "\n</g>\n</svg>\n"
    )


def draw(row: int, text: str, begin: float, end: float, seconds: float) -> str:
    """Return the SVG for a line that is visible from `begin` to `end` (fractions of `seconds`)."""
    x, y = MARGIN[0], MARGIN[1] + (row + 1) * CHARACTER_SIZE[1] - 5
    length = round(len(STYLED.sub(r"\2", text)) * CHARACTER_SIZE[0], 1)
    attributes = f'x="{x}" y="{y}" textLength="{length}"'
    text = escape(text).replace(" ", "\N{NO-BREAK SPACE}")  # SVG collapses ordinary spaces
    text = STYLED.sub(lambda match: f"<tspan {STYLES[match[1]]}>{match[2]}</tspan>", text)
    if begin == 0 and end == 1:
        return f"<text {attributes}>{text}</text>"
    values, times = "hidden;visible", f"0;{begin:.4f}"
    if begin == 0:
        values, times = "visible", "0"
    if end < 1:
        values, times = f"{values};hidden", f"{times};{end:.4f}"
    # Viewers that do not support animation show the final frame.
    visibility = "visible" if end == 1 else "hidden"
    return (
        f'<text {attributes} visibility="{visibility}">{text}'
        f'<animate attributeName="visibility" calcMode="discrete" dur="{seconds:.1f}s" '
        f'begin="{FINAL_FRAME_SECONDS - seconds - FRAME_SECONDS:.2f}s" '
        f'repeatCount="indefinite" values="{values}" keyTimes="{times}"/></text>'
    )


def screenshot(address: str, size: str, target: Path) -> None:
    """Save a screenshot of a web page, using headless Chromium."""
    browser = shutil.which("chromium") or shutil.which("google-chrome")
    if browser is None:
        sys.exit("cannot take screenshots: install chromium or google-chrome")
    options = ["--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]
    options += ["--virtual-time-budget=2000", f"--window-size={size}", f"--screenshot={target}"]
    subprocess.run([browser, *options, address], check=True, capture_output=True)


async def send_orders(process: Process) -> None:
    """Send a message every second or so."""
    async with process.connect() as node, node.group("orders") as group:
        while True:
            await asyncio.sleep(0.6 + 0.2 * process.node)
            await group.send(b"order")


async def inject_faults(cluster: Cluster) -> None:
    """Isolate two nodes of a busy simulated cluster, one after the other."""
    for node in cluster.nodes:
        cluster.spawn(node, send_orders)
    for sides in ([1], [2, 3]), ([1, 2], [3]):
        await asyncio.sleep(2)
        cluster.partition(*sides)
        await asyncio.sleep(2)
        cluster.heal()
    await asyncio.sleep(2)


def screenshot_simulation(target: Path) -> None:
    """Save a screenshot of the simulator's HTML report."""
    with tempfile.TemporaryDirectory() as directory:
        page = Path(directory, "run.html")
        cluster = Cluster(3, seed=7, failover_timeout=0.4)
        cluster.run(inject_faults(cluster), report=page)
        screenshot(page.as_uri(), PAGE_SIZE, target)


def start_view(stack: ExitStack, count: int) -> tuple[list[Daemon], str]:
    """Start `count` daemons, and return them and the address of the first one's page."""
    directory = stack.enter_context(private_directory("unisono-view-"))
    daemons = make_daemons(directory, count, failover_ms=800)
    for daemon in daemons:
        stack.callback(daemon.stop)
        daemon.start()
    await_members(daemons)
    command = [str(PROGRAM), "view", "--instance", str(daemons[0].directory)]
    view = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    stack.callback(view.terminate)
    assert view.stdout is not None
    return daemons, view.stdout.readline().strip()


def screenshot_store(target: Path) -> None:
    """Save a screenshot of `unisono view` after the last of three members has been killed."""
    with ExitStack() as stack:
        daemons, address = start_view(stack, 3)
        members = [StoreMember(daemon) for daemon in daemons]
        for member in members:
            stack.callback(member.stop)
            member.start()
        members[0].wait_until(members[0].socket.exists, "accept clients")
        end_lock_delay(members[0].socket)
        cluster = stack.enter_context(blocking.connect(f"unix:{members[0].socket}"))
        stack.enter_context(cluster.lock("nightly-report"))
        queues = [cluster.open(name, blocking.Queue) for name in ("invoices", "invoices", "mail")]
        for step in range(10 * VIEW_SECONDS):
            queues[step % len(queues)].put("job")
            time.sleep(0.1)
            if step == 8 * VIEW_SECONDS:
                members[-1].kill()
        screenshot(address, STORE_SIZE, target)


def screenshot_cluster(target: Path) -> None:
    """Save a screenshot of `unisono view` after one of five nodes has hung repeatedly."""
    with ExitStack() as stack:
        daemons, address = start_view(stack, 5)
        node = stack.enter_context(blocking.connect(daemons[0].directory))
        group = stack.enter_context(node.group("orders"))

        def send_for(seconds: int) -> None:
            for _ in range(10 * seconds):
                group.send(b"order")
                time.sleep(0.1)

        send_for(VIEW_SECONDS)
        stack.callback(daemons[-1].send_signal, signal.SIGCONT)
        for _ in range(VIEW_PAUSES):
            daemons[-1].send_signal(signal.SIGCONT)
            send_for(3)
            daemons[-1].send_signal(signal.SIGSTOP)
            send_for(VIEW_SECONDS // VIEW_PAUSES - 3)
        screenshot(address, VIEW_SIZE, target)


def main() -> None:
    selected = sys.argv[1:] or ["demo", "simulator", "view", "store"]
    if "demo" in selected:
        (TARGET / "demo.svg").write_text(animate(record(DEMO)))
    if "simulator" in selected:
        screenshot_simulation(TARGET / "simulator.png")
    if "view" in selected:
        screenshot_cluster(TARGET / "view.png")
    if "store" in selected:
        screenshot_store(TARGET / "store.png")


if __name__ == "__main__":
    main()
