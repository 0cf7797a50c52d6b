"""The example in C speaks the stream protocol as its documentation says."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.ais.client.threaded import in_thread
from tests.system.examples.program import EXAMPLES
from unisono import ais

COMPILER = shutil.which("cc")


@pytest.mark.skipif(COMPILER is None, reason="needs a C compiler: apt install gcc libc6-dev")
def test_c_client_when_it_writes_then_python_reads_the_same(tmp_path: Path) -> None:
    program = tmp_path / "ais_client"
    strict = ("-std=gnu11", "-Wall", "-Wextra", "-Werror", "-fsanitize=undefined")
    source = EXAMPLES / "ais_client.c"
    subprocess.run([str(COMPILER), *strict, "-o", program, source], check=True, timeout=60)
    with in_thread({tmp_path / "one": (1, 1001), tmp_path / "two": (2, 1002)}):
        words = [str(program), str(tmp_path / "one" / "ais.sock"), "greeting", "hello"]
        answer = subprocess.run(words, capture_output=True, text=True, check=False, timeout=20)
        assert (answer.returncode, answer.stdout, answer.stderr) == (0, "hello\n", "")
        with (
            ais.blocking.connect(tmp_path / "one") as session,
            session.checkpoint("greeting", create=None) as greeting,
        ):
            assert greeting[""] == b"hello"
        words[1] = str(tmp_path / "two" / "ais.sock")
        answer = subprocess.run(words, capture_output=True, text=True, check=False, timeout=20)
        assert answer.returncode == 1
        assert "no entry of the policy grants OPEN" in answer.stderr
