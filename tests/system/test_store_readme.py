"""Run the README's examples as they are written."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.slow
def test_examples_work(tmp_path: Path) -> None:
    blocks = re.findall(r"(?s)```\w+\n(.*?)```", (ROOT / "README.md").read_text())
    start, corosync, store, program = blocks
    session = f"{start}{corosync}{store}$ python example.py\n"
    lines = re.findall(r"(?m)^\$ (?!make )(?:sudo )?(.*)", session)
    script = "\n".join(["trap 'kill %1; wait' EXIT", *lines]).replace("/etc/corosync/", "")
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (tmp_path / "example.py").write_text(program)
    (tmp_path / "corosync.conf").write_text(
        "totem {\nversion: 2\ncluster_name: shop\ntransport: knet\n}\n"
        f"system {{\nstate_dir: {tmp_path}\nsched_rr: no\n}}\n"
        "nodelist {\nnode {\nnodeid: 1\nring0_addr: 127.0.0.1\n}\n}\n"
    )
    environment = {**os.environ, "XDG_RUNTIME_DIR": str(tmp_path)}
    command = ["bash", "-ec", script]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert "green\ngreen\n" in output
    assert re.search(r"Quorate: +Yes", output)
    assert "transport knet" in output
