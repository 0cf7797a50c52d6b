"""The marks of every test that starts Docker or Kubernetes."""

from pathlib import Path

import pytest

MARKS = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(not Path("/sys/fs/cgroup/memory").exists(), reason="needs cgroup v1"),
]
