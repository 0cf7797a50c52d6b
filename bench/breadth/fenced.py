"""Runs `unisono-fenced` with many VMs of libvirt's test driver, and records its pauses.

    python -m bench.breadth.fenced FILE FIRST END ARGUMENT...

The VMs are numbered from FIRST to END - 1. They are defined in this process, because only the
driver's default node is shared between connections, and only within one process.
"""

import sys
from pathlib import Path

import libvirt

from bench.breadth.probe import Probe
from unisono.fencing.daemon.__main__ import run


def describe_domain(number: int) -> str:
    return (
        f"<domain type='test'><name>vm{number}</name>"
        f"<uuid>{number:08x}-1111-4111-8111-111111111111</uuid>"
        "<memory>8192</memory><os><type>hvm</type></os></domain>"
    )


if __name__ == "__main__":
    file, first, end = (sys.argv.pop(1) for _ in range(3))
    connection = libvirt.open("test:///default")
    (example,) = connection.listAllDomains()
    example.destroy()
    example.undefine()
    for number in range(int(first), int(end)):
        connection.defineXML(describe_domain(number)).create()
    Probe(Path(file)).install()
    sys.exit(run())
