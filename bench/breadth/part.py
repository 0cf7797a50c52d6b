"""The process that `lab.part_command` starts. Its last line of output has the results."""

import asyncio
import json
import pkgutil
import resource
import signal
import sys

from bench.breadth.lab import Lab


def main(name: str, request: str) -> None:
    def unwind(*_: object) -> None:
        signal.signal(
            signal.SIGTERM, signal.SIG_IGN
        )  # a second one must not cut the clean-up short
        sys.exit(f"bench: {name} was stopped")

    signal.signal(signal.SIGTERM, unwind)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    arguments, peers, programs, pids = json.loads(request)
    with Lab(peers, programs) as lab:
        lab.pids = pids
        try:
            if asyncio.iscoroutine(result := pkgutil.resolve_name(name)(lab, *arguments)):
                asyncio.run(result)
        except BaseException:
            for log in lab.dir.glob("*.log"):
                print(log.name, log.read_text(errors="replace")[-1200:], file=sys.stderr)
            raise
        finally:
            print(json.dumps(lab.results), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
