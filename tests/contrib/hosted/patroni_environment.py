"""The behave environment that runs Patroni's features against three standalone members.

`test_patroni.py` installs this file as `features/environment.py`, and renames Patroni's own.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import psutil
from patroni_hooks import *  # noqa: F403  # behave looks for the hooks in this module
from patroni_hooks import AbstractDcsController, PatroniController

from unisono import UnisonoError, blocking

PEERS = [f"127.0.0.1:{17_700 + number}" for number in range(3)]
MEMBERS = [f"127.0.0.1:{17_710 + number}" for number in range(3)]
KEY_FILE, CREDENTIALS = Path("cluster.key").absolute(), Path("patroni.pem").absolute()
SECTION = {"unisono": {"members": MEMBERS, "credentials": str(CREDENTIALS)}}
UNISONO = [sys.executable, "-m", "unisono"]


class Members:
    """The member processes, which Patroni's steps handle as if they were one."""

    def __init__(self, directory, log):
        self.processes = [
            psutil.Popen(
                [
                    *(*UNISONO, "member", "--name", "patroni", "--key-file", KEY_FILE),
                    *("--listen", peer, "--peers", *PEERS, "--serve", address),
                    *("--data-dir", Path(directory, str(number))),
                ],
                stdout=log,
                stderr=log,
            )
            for number, (peer, address) in enumerate(zip(PEERS, MEMBERS, strict=True))
        ]
        self.pid = self.processes[0].pid

    def poll(self):
        return None if None in [each.poll() for each in self.processes] else 0

    def __getattr__(self, action):
        running = [each for each in self.processes if each.poll() is None]
        return lambda: [getattr(each, action)() for each in running]


class UnisonoController(AbstractDcsController):
    def _start(self):
        KEY_FILE.touch(0o600)
        KEY_FILE.write_bytes(os.urandom(256))
        CREDENTIALS.unlink(missing_ok=True)
        issue = ["auth", "credentials", "patroni", "--key-file", KEY_FILE, "--output", CREDENTIALS]
        subprocess.run([*UNISONO, *issue], check=True)
        Path("patronictl.yaml").write_text(json.dumps(SECTION))
        os.environ["PATRONICTL_CONFIG_FILE"] = str(Path("patronictl.yaml").absolute())
        client = blocking.connect(f"tls://{','.join(MEMBERS)}", credentials=CREDENTIALS)
        self._keys = client.open("patroni", blocking.Dict[str, str])
        return Members(self._work_directory, self._log)

    def query(self, key, scope="batman", group=None):
        try:
            with blocking.timeout(5):
                return self._keys.get(self.path(key, scope, group))
        except UnisonoError:
            return None

    def cleanup_service_tree(self):
        with blocking.timeout(120):
            self._keys.clear()


_create = PatroniController.__init__


def _create_with_section(self, context, name, work_directory, output_dir, custom_config=None):
    _create(self, context, name, work_directory, output_dir, {**(custom_config or {}), **SECTION})


PatroniController.__init__ = _create_with_section
