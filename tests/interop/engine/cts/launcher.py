"""Runs CTS's own main program, with a name for each victim of its test ComponentFail.

ComponentFail kills a daemon at random. `ComponentFail-corosync` is the same test with only that
daemon to choose from, so that a single run covers them all.
"""

import importlib
import runpy
from typing import Any

DAEMONS = ("attrd", "controld", "execd", "schedulerd", "fenced", "based")
"""The last two stop the fencer, after which the executor fails its next probe of a fence device.

CTS expects that error only during their own tests, so no other test may follow them.
"""
COMPONENTS = ("corosync", *(f"pacemaker-{daemon}" for daemon in DAEMONS))


def register(component: str) -> None:
    tests = importlib.import_module("cts.CTStests")

    def create(manager: Any) -> Any:
        test = tests.ComponentFail(manager)
        test.name += f"-{component}"
        test.complist = [each for each in test.complist if each.name == component]
        return test

    tests.AllTestClasses.append(create)


if __name__ == "__main__":
    for name in COMPONENTS:
        register(name)
    runpy.run_module("cts.CTSlab", run_name="__main__")
