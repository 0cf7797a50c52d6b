"""Is extended virtual synchrony kept while daemons are killed?

Each node has one client, all are in one group, and nobody transfers any state. They send numbered
messages, agreed and safe, and write down every event, while daemons are killed and started again.
What should happen: no violation of the rules in tests/system/hard/evs_judge.py.
Exit status: 0: no violation, 1: some, 2: no verdict.

    python -m tests.system.hard.evs_check [OPTION...]                               five minutes, as root
    python -m tests.system.hard.evs_check --check FOLDER         judges what `--keep FOLDER` kept, again
"""

import argparse
import contextlib
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random
from signal import SIGKILL

from tests.system.hard.evs_client import talk
from tests.system.hard.evs_judge import Judge
from tests.system.hard.lab import Lab, arguments, say

FORM_SECONDS = 60
SHOWN = 8


def has_formed(folder: Path, count: int, since: float, timeout: float) -> bool:
    """Whether the last view of each client comes to have all of them, after `since`."""
    end = time.monotonic() + timeout
    while time.monotonic() < end:
        with contextlib.suppress(OSError, ValueError):
            states = [(folder / f"state.{n}").read_text().split() for n in range(1, count + 1)]
            if all(float(at) > since and int(members) == count for at, members in states):
                return True
        time.sleep(0.05)
    return False


class Play:
    """Kills, cuts and restarts, as the dice fall."""

    def __init__(self, options: argparse.Namespace, folder: Path, lab: Lab) -> None:
        self.done: Counter[str] = Counter()
        self._options = options
        self._random = Random(options.seed)
        self._folder = folder
        self._lab = lab
        self._killed = 0.0

    def run(self) -> None:
        """Until there were enough, or the time is over."""
        end = time.monotonic() + self._options.seconds
        random = self._random
        while self.done["kills"] + self.done["cuts"] < self._options.kills:
            if time.monotonic() > end:
                break
            if random.random() < 0.7:  # else in whatever state the ring is
                self.done["waited until all were back"] += self.wait_all(20)
            time.sleep(random.random() * random.choice((0.1, 0.5, 1.5)))
            if random.random() < self._options.cuts:
                self._cut()
            else:
                self._kill()

    def wait_all(self, timeout: float) -> bool:
        return has_formed(self._folder, len(self._lab.nodes), self._killed, timeout)

    def _cut(self) -> None:
        self._lab.network.partition(self._random.choice(self._lab.nodes))
        time.sleep(self._random.random() * self._random.choice((0.5, 3)))
        self._lab.network.heal()
        self.done["cuts"] += 1

    def _kill(self) -> None:
        count = 2 if self._random.random() < self._options.two else 1
        victims = self._random.sample(self._lab.nodes, min(count, len(self._lab.nodes)))
        for n in victims:
            self._lab.stop(n, SIGKILL)
            with (self._folder / "kills").open("a") as file:
                file.write(f"{time.monotonic()} {n}\n")
        self._killed = time.monotonic()
        self.done["kills"] += len(victims)
        for n in victims:
            time.sleep(self._random.choice((0, 0, 0.05, 0.5, 1.5)))
            self._lab.start(n)


def play(options: argparse.Namespace, folder: Path) -> bool:
    """Fill the folder; False if there never was a group of all."""
    count = len(options.clients)
    timers = {"token": options.token, "token_coefficient": 0}
    with Lab(count, options.transport, totem=timers) as lab:
        for n in lab.nodes:
            lab.network.lose(n, options.loss)
        lab.start()
        rest = (options.protocol, not options.no_reconnect, str(folder))
        clients = [
            lab.client(n, talk, kind, *rest, n, count, options.seconds)
            for n, kind in zip(lab.nodes, options.clients, strict=True)
        ]
        course = Play(options, folder, lab)
        if not course.wait_all(FORM_SECONDS):
            say("no group of all at the start", *(client.errors() for client in clients))
            return False
        course.run()
        course.wait_all(FORM_SECONDS)
        time.sleep(2)
        (folder / "stop").touch()
        for client in clients:
            say(client.result(FORM_SECONDS) or "a client ended")
        say("played:", dict(course.done))
    return True


def judge(folder: Path) -> int:
    """Print the verdict; the exit status."""
    verdict = Judge(folder)
    for what, count in sorted(verdict.counts.items()):
        say(f"{count:9}  {what}")
    for note in verdict.notes[:SHOWN]:
        say("no violation, but look at what `safe` means:", note)
    for rule, cases in verdict.violations.items():
        say("\n    ".join([f"VIOLATION of '{rule}': {len(cases)}", *cases[:SHOWN]]))
    say(f"violations: {sum(map(len, verdict.violations.values()))}")
    return 1 if verdict.violations else 0


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--transport", choices=("ust", "udpu"), default="ust")
    parser.add_argument("--clients", default="aba", help="one letter each: asyncio or blocking")
    parser.add_argument("--protocol", choices=("stream", "qb"), default="stream")
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--seconds", type=int, default=300)
    parser.add_argument("--two", type=float, default=0.25, help="share of kills that take two")
    parser.add_argument("--cuts", type=float, default=0.0, help="share of cuts instead of kills")
    parser.add_argument("--loss", type=float, default=0.0, help="share of datagrams lost")
    parser.add_argument("--token", type=int, default=600, help="time-out of the token in ms")
    parser.add_argument("--no-reconnect", action="store_true", help="clients connect anew")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, metavar="FOLDER")
    parser.add_argument("--check", type=Path, metavar="FOLDER")
    options = parser.parse_args()
    if options.check:
        return judge(options.check)
    with contextlib.ExitStack() as stack:
        folder = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.mkdir(exist_ok=True)
        return judge(folder) if play(options, folder) else 2


if __name__ == "__main__":
    sys.exit(main())
