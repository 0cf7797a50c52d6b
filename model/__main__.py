"""Check the models of replication, sessions and VM ownership with spin, and print each verdict."""

import argparse
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from model.catalogue import CHECKS, Check
from model.verifier import Result, Verifier, VerifierError


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 0 if every verdict is as expected, 1 if one is not, or 2 if one is missing."""
    parser = argparse.ArgumentParser(prog="python -m model", description=__doc__)
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="default: all")
    parser.add_argument("--quick", action="store_true", help="skip the large searches")
    parser.add_argument("--list", action="store_true", help="only list the checks and their bounds")
    parser.add_argument("--trace", action="store_true", help="also print expected counterexamples")
    parser.add_argument("--json", action="store_true", help="print one JSON object per check")
    options = parser.parse_args(arguments)
    if unknown := set(options.checks) - CHECKS.keys():
        parser.error(f"no such check: {', '.join(sorted(unknown))} (see --list)")
    checks = [CHECKS[name] for name in options.checks or CHECKS]
    checks = [check for check in checks if not (options.quick and check.is_large)]
    if options.list:
        for check in checks:
            print(json.dumps(_describe(check)) if options.json else _format_bounds(check))
        return 0
    try:
        with TemporaryDirectory() as directory:
            return _run(Verifier(Path(directory)), checks, options)
    except VerifierError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


def _run(verifier: Verifier, checks: Sequence[Check], options: argparse.Namespace) -> int:
    failures = 0
    progress = sys.stderr if options.json else sys.stdout
    for number, check in enumerate(checks, 1):
        print(f"[{number:3}/{len(checks)}] {check.name:40}", end="", file=progress, flush=True)
        result = verifier.run(check)
        is_expected = result.verdict == check.expected
        failures += not is_expected
        print(_format_result(check, result), file=progress, flush=True)
        if options.json:
            print(json.dumps(_describe(check) | result._asdict()), flush=True)
        elif options.trace or not is_expected:
            print(result.trace, end="")
    print(f"{len(checks)} checks, {failures} with an unexpected verdict", file=progress)
    return 1 if failures else 0


def _describe(check: Check) -> dict[str, object]:
    return check._asdict() | {"bounds": check.bounds._asdict()}


def _format_bounds(check: Check) -> str:
    bounds = (f"{name}={value}" for name, value in check.bounds._asdict().items() if value)
    return f"{check.name:40}{' '.join(bounds)}"


def _format_result(check: Check, result: Result) -> str:
    remark = "as expected" if result.verdict == check.expected else f"EXPECTED {check.expected}"
    return f"{result.verdict:9}{result.states:11,} states {result.seconds:6.1f} s  {remark}"


if __name__ == "__main__":
    sys.exit(main())
