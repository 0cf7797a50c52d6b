"""Names the processor on which figures are measured."""

import platform
import re
from pathlib import Path


def describe_processor() -> str:
    model = re.search(r"model name\s+: (.+)", Path("/proc/cpuinfo").read_text())
    return model[1] if model else platform.machine()
