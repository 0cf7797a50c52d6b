"""Tests of programs that run in a fork of the test process."""

import logging
from contextlib import closing
from pathlib import Path

from tests.support import forked

PROGRAM = """
import logging, os, sys
descriptor = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
os.dup2(descriptor, int(sys.argv[2]))
logging.getLogger("unisono").warning("a warning")
"""


def test_inherited_log_handlers_do_not_write_to_reused_descriptors(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    logger = logging.getLogger("unisono")
    with closing(logging.FileHandler(tmp_path / "log")) as handler:
        assert handler.stream is not None
        descriptor = str(handler.stream.fileno())
        logger.addHandler(handler)
        try:
            result = forked.run(tmp_path / "program.py", tmp_path / "data", descriptor)
        finally:
            logger.removeHandler(handler)
    assert (tmp_path / "data").read_text() == ""
    assert result.stderr == "a warning\n"
