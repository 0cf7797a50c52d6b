"""A driver for headless Chromium that reads the text of a page and takes screenshots.

It speaks the DevTools protocol over two pipes, as NUL-terminated JSON objects.
"""

import base64
import fcntl
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.testing.simulator.test_html_report import BROWSER_OPTIONS

SECONDS_MAX = 60.0
POLL_INTERVAL_SECONDS = 0.1
FIRST_FREE = 10
"""The lowest descriptor for our pipes, which must not collide with the browser's 3 and 4."""


class Tab:
    """An open browser tab."""

    def __init__(self, read: int, write: int) -> None:
        self._read, self._write = read, write
        self._last_id = 0
        self._buffer = b""
        self._session = ""

    def open(self, address: str) -> None:
        target = self.call("Target.createTarget", url=address)["targetId"]
        attached = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._last_id += 1
        message = {"id": self._last_id, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while True:
            response = self._next()
            if response.get("id") == self._last_id:
                assert "error" not in response, response
                return response["result"]

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            chunk = os.read(self._read, 1 << 16)
            assert chunk, "the browser has exited"
            self._buffer += chunk
        first, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(first)

    def evaluate(self, expression: str) -> Any:
        """Evaluate a JavaScript expression on the page and return its value."""
        response = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in response, response
        return response["result"].get("value")

    def text(self, selector: str) -> str:
        """Return the visible text of the element that matches `selector`."""
        return self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    def await_text(self, selector: str, *expected: str) -> str:
        """Wait until the element contains all of the given strings, and return its text."""
        end = time.monotonic() + SECONDS_MAX
        while not all(part in (found := self.text(selector)) for part in expected):
            assert time.monotonic() < end, f"{selector} contains {found!r}, expected {expected}"
            time.sleep(POLL_INTERVAL_SECONDS)
        return found

    def screenshot(self, path: Path, width: int, height: int, scheme: str = "light") -> None:
        """Save a PNG screenshot of the page at the given window size."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.call("Emulation.setEmulatedMedia", features=[feature])
        image = self.call("Page.captureScreenshot", format="png")["data"]
        path.write_bytes(base64.b64decode(image))


@contextmanager
def open_page(address: str, folder: Path) -> Iterator[Tab]:
    """Open `address` in a new browser whose profile is stored in `folder`."""
    browser = shutil.which("chromium")
    if browser is None:
        pytest.skip("needs Debian's chromium: make test-all as root installs it, unless BROWSER=")
    theirs, ours = zip(_pipe(), reversed(_pipe()), strict=True)
    options = [option for option in BROWSER_OPTIONS if "virtual-time" not in option]
    command = [browser, *options, "--remote-debugging-pipe", f"--user-data-dir={folder}"]
    with (folder / "browser.log").open("wb") as log:
        process = subprocess.Popen(
            ["bash", "-c", f'exec "$@" 3<&{theirs[0]} 4>&{theirs[1]}', "bash", *command],
            pass_fds=theirs,
            stdout=log,
            stderr=log,
        )
    for descriptor in theirs:
        os.close(descriptor)
    try:
        tab = Tab(ours[1], ours[0])
        tab.open(address)
        yield tab
        tab.call("Browser.close")
    finally:
        for descriptor in ours:
            os.close(descriptor)
        try:
            process.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _pipe() -> tuple[int, int]:
    """Return the read and write ends of a new pipe, with high descriptor numbers."""
    ends = os.pipe()
    moved = [fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, FIRST_FREE) for end in ends]
    for end in ends:
        os.close(end)
    return moved[0], moved[1]
