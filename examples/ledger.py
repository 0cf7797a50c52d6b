"""Run one replica of a ledger whose accounts survive a stop of all nodes.

    python examples/ledger.py --listen 127.0.0.1:7001 --data-dir ledger-1
    python examples/ledger.py --listen 127.0.0.1:7002 --data-dir ledger-2
    python examples/ledger.py --listen 127.0.0.1:7003 --data-dir ledger-3

Type `pay t1 bank ann 100` or `balances` into any of them. Kill all three and start any two again:
every payment that was confirmed is still there. The ID (`t1`) makes a payment idempotent, so one
that was not confirmed can be repeated safely.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Iterator

import unisono
from unisono import replication

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
BANK = "bank"
"""The only account that may be overdrawn."""
USAGE = "commands: pay ID FROM TO AMOUNT | balances"


class Ledger:
    """The replicated state machine."""

    def __init__(self) -> None:
        self.balances: dict[str, int] = {}
        self.outcomes: dict[str, str] = {}

    def apply(self, operation: bytes) -> None:
        payment, payer, payee, amount = json.loads(operation)
        if payment in self.outcomes:
            return
        # A refusal is an outcome like any other. An exception would stop every replica.
        if payer != BANK and self.balances.get(payer, 0) < amount:
            self.outcomes[payment] = "refused"
            return
        self.balances[payer] = self.balances.get(payer, 0) - amount
        self.balances[payee] = self.balances.get(payee, 0) + amount
        self.outcomes[payment] = "paid"

    def snapshot(self) -> list[bytes]:
        return [json.dumps(each).encode() for each in (self.balances, self.outcomes)]

    def restore(self, records: Iterator[bytes]) -> None:
        self.balances, self.outcomes = map(json.loads, records)


async def execute(words: list[str], ledger: Ledger, replica: replication.Replica) -> str:
    """Execute one command and return the answer."""
    match words:
        case ["pay", payment, payer, payee, amount] if amount.isdecimal():
            await replica.commit(json.dumps([payment, payer, payee, int(amount)]).encode())
            return f"{payment}: {ledger.outcomes[payment]}"
        case ["balances"]:
            await replica.commit()  # an empty commit prevents a stale read
            return json.dumps(ledger.balances, sort_keys=True)
        case _:
            return USAGE


def watch(event: object) -> None:
    match event:
        case replication.Waiting(reason=reason):
            print("waiting:", reason, flush=True)
        case replication.Synced():
            print("ready", flush=True)


async def main(arguments: argparse.Namespace) -> None:
    ledger, lines = Ledger(), asyncio.StreamReader()
    if sys.stdin.seekable():  # the event loop cannot wait for a file
        lines.feed_data(sys.stdin.buffer.read())
        lines.feed_eof()
    else:
        protocol = asyncio.StreamReaderProtocol(lines)
        await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    async with (
        unisono.embedded(
            "ledger",
            listen=arguments.listen,
            peers=arguments.peers,
            key_file=arguments.key_file,
        ) as cluster,
        replication.replicate(
            cluster, "ledger", ledger, data_dir=arguments.data_dir, watch=watch
        ) as replica,
    ):
        async for line in lines:
            print(await execute(line.decode().split(), ledger, replica), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--listen", help="address of this process; one of --peers")
    parser.add_argument("--peers", nargs="+", default=PEERS, help="addresses of all replicas")
    parser.add_argument("--key-file", default="ledger.key", help="shared key; created if missing")
    parser.add_argument("--data-dir", required=True, help="directory of this replica")
    try:
        asyncio.run(main(parser.parse_args()))
    except KeyboardInterrupt:
        sys.exit(130)
    except unisono.UnisonoError as error:
        sys.exit(f"ledger.py: {error}")
