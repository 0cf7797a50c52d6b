"""A headless Chromium that stays on a page: what the page says now, and how it looks.

Speaks the DevTools protocol over two pipes: JSON objects, each with a NUL behind it.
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

from tests.testing.simulator.test_picture import BROWSER_OPTIONS

SECONDS_MAX = 60.0
LOOK_SECONDS = 0.1
FIRST_FREE = 10
"""The browser reads from 3 and writes to 4: ours must be others."""


class Tab:
    """One page that is open."""

    def __init__(self, read: int, write: int) -> None:
        self._read, self._write = read, write
        self._number = 0
        self._rest = b""
        self._session = ""

    def open(self, address: str) -> None:
        target = self.call("Target.createTarget", url=address)["targetId"]
        attached = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]

    def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._number += 1
        message = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._next()
            if answer.get("id") == self._number:
                assert "error" not in answer, answer
                return answer["result"]

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            chunk = os.read(self._read, 1 << 16)
            assert chunk, "the browser has ended"
            self._rest += chunk
        first, _, self._rest = self._rest.partition(b"\0")
        return json.loads(first)

    def evaluate(self, expression: str) -> Any:
        """The value of some JavaScript on the page."""
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def text(self, selector: str) -> str:
        """What is to be read there now."""
        return self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    def await_text(self, selector: str, *wanted: str) -> str:
        """Until all of `wanted` is to be read there."""
        end = time.monotonic() + SECONDS_MAX
        while not all(part in (found := self.text(selector)) for part in wanted):
            assert time.monotonic() < end, f"{selector} says {found!r}, not {wanted}"
            time.sleep(LOOK_SECONDS)
        return found

    def photograph(self, path: Path, width: int, height: int, scheme: str = "light") -> None:
        """A PNG of the page in a window of this size."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **size)
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.call("Emulation.setEmulatedMedia", features=[feature])
        image = self.call("Page.captureScreenshot", format="png")["data"]
        path.write_bytes(base64.b64decode(image))


@contextmanager
def opened(address: str, folder: Path) -> Iterator[Tab]:
    """The page at `address`, in a browser that keeps its files in `folder`."""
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
    """Reading and writing end."""
    ends = os.pipe()
    moved = [fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, FIRST_FREE) for end in ends]
    for end in ends:
        os.close(end)
    return moved[0], moved[1]
