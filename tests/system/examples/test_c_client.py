"""Test that the C example interoperates with the Python client."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.system.examples.program import EXAMPLES, SECONDS_MAX
from unisono import ais

COMPILER = shutil.which("cc")


@pytest.mark.long
@pytest.mark.skipif(COMPILER is None, reason="needs a C compiler: apt install gcc libc6-dev")
def test_c_client_writes_checkpoint_that_python_can_read(tmp_path: Path) -> None:
    program = tmp_path / "ais_client"
    strict = ("-std=gnu11", "-Wall", "-Wextra", "-Werror", "-fsanitize=undefined")
    source = EXAMPLES / "ais_client.c"
    subprocess.run([str(COMPILER), *strict, "-o", program, source], check=True, timeout=SECONDS_MAX)
    with in_thread({tmp_path / "one": (1, 1001), tmp_path / "two": (2, 1002)}):
        command = [str(program), str(tmp_path / "one" / "ais.sock"), "greeting", "hello"]
        result = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=SECONDS_MAX
        )
        assert (result.returncode, result.stdout, result.stderr) == (0, "hello\n", "")
        with (
            ais.blocking.connect(tmp_path / "one") as session,
            session.checkpoint("greeting", create=None) as greeting,
        ):
            assert greeting[""] == b"hello"
        command[1] = str(tmp_path / "two" / "ais.sock")
        result = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=SECONDS_MAX
        )
        assert result.returncode == 1
        assert "no entry of the policy grants OPEN" in result.stderr
