"""Generate docs/map.md from the import contracts and the package docstrings.

Usage: python -m tools.generate_map [--check]
"""

import ast
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from tools.pages import ROOT, finish

SOURCE = ROOT / "src" / "unisono"
TARGET = ROOT / "docs" / "map.md"

PAGE = """\
<!-- Written by tools/generate_map.py from the docstrings; do not edit. -->
# Source code overview

`src/unisono` is layered. A package imports only from the layers below it, and packages in the same
layer do not import each other; `lint-imports` enforces this. A leading underscore marks a package
as private.

```text
{layers}
```

Packages marked *sans-I/O* use no sockets, clocks, files or random numbers, so the simulator runs
the same code as the daemon. [Sans-I/O](explanation/machines.md) describes their interface.

{packages}

## Where to start reading

* `engine/totem/context.py` has the states of a ring member and the transitions between them.
* `engine/totem/ordering.py` is the ordering protocol; `token_visit.py` adds our optimisations.
* `engine/services/cpg/` implements process groups on top of the ring.
* `store/client/aio/cluster.py` is the entry point of the Python API.
* `tests/scenarios/` shows, as plain text, how a cluster reacts when nodes and links fail.
{walks}"""

WALKS = """
## One write

This is `await items.set("key", "value")`, from a client of a backup. Paths are below `replicated/`.

1. **The client** encodes the command in {engine/client/aio/dictionary.py Dict.set}, and
   {engine/client/aio/session.py Session.write} adds the deadline and the tokens of enclosing locks.
   {engine/client/remote/core.py ClientCore.submit} queues it, and {engine/client/remote/writer.py flush}
   batches and numbers it. It keeps the batch until it is answered.
2. **The gateway** of its member reads the frame in {_server/gateway/connection.py
   Connection.serve}. {_server/gateway/writes.py Writes.write} checks its number and the client's
   permissions, and {_server/member.py Member.write} submits it to the log.
3. **The backup** sends it to the primary at the end of this iteration of the event loop, in
   {_log/driver.py ReplicaDriver._flush}. The request comes from {_log/protocol/replica.py
   ReplicaCore.take_direct}, and travels through {_log/links/link.py Link.flush}, beside the ring.
4. **The primary** appends it and sends it to all backups, in {_log/protocol/normal_operation.py
   Primary.send}. There, {_log/protocol/normal_operation.py Backup.on_prepare} appends it too.
5. **Each member stores it.** {_log/protocol/local_state.py LocalState.take_transaction} collects
   what is new, and {_log/storage/log_store.py LogStore.write} runs in a thread. A small entry takes
   one sync, in {_log/storage/journal.py JournalWriter.append}.
6. **It commits** once {_log/protocol/normal_operation.py ActiveView.on_stored} has counted the
   disks of a majority.
7. **Each member executes it.** {_log/protocol/executor.py Executor.execute} passes it to
   {_state/catalog.py Catalog.apply}, which accepts it once and checks its fencing tokens.
   {_state/commands.py ObjectState.run_commands} calls {_state/dictionary.py DictState.put}.
8. **The answer returns.** {_server/member.py Member.apply} acts on the catalog's effects, such as
   waking watches, and keeps the outcome for the gateway.
   {_server/gateway/writes.py Writes._on_executed} sends it, and
   {engine/client/remote/writer.py on_answer} completes the call.

`python -m tests.store.write_path --functions` lists everything that runs.

## One host failure

The host of the primary loses power. One of its member's clients is on another host and has a write
in flight. Another was on the same host, and held a lock. Paths are below `replicated/`, unless they
start with `_engine`.

1. **The others notice.** Their pings go unanswered, and {engine/net/health/peer.py
   PeerHealth.judge} gives up on the node. {engine/net/health/exclusions.py Exclusions.update}
   excludes it once their reports agree.
2. **A new ring forms**, through the transitions in `engine/totem/ring.py`. It waits for
   {engine/totem/leases.py Gate.awaited}, until the lost node must have given up its quorum.
   {engine/totem/recovery.py Recovery} then gives all survivors the same messages.
3. **The group changes.** {engine/services/cpg.py Cpg.sync_activate} removes the node's
   processes, and {_log/driver.py ReplicaDriver._handle} passes the new members to
   {_log/protocol/replica.py ReplicaCore.on_members}, which proposes a view.
4. **The replicas change their view.** Each stores its promise and reports its log.
   {_log/protocol/view_change.py ViewChange.decide} needs a majority, and chooses the most recent
   log and a new primary. A replica that lacks entries gets them through
   {_log/protocol/transfer.py Fetch}.
5. **Writes resume** when {_log/protocol/normal_operation.py ActiveView.on_started} has committed
   the view's record, and with it all earlier entries. The members send their own pending requests
   again, from {_log/protocol/client.py start_view}.
6. **The surviving client moves.** {engine/client/remote/channel.py Channel.on_timer} finds its member
   silent, and dials the next. There, {_server/gateway/writes.py Writes.resume} takes over its
   session, which fences the old connection. The client resends its write, and
   {_server/gateway/writes.py Writes.write} repeats the reply if the write had committed.
7. **The lock moves.** Nothing renews the dead client's lease, so {_server/lease_expiry.py
   LeaseExpiry} commits its expiry. {_state/lock_table.py LockTable.end_lease} grants the lock to
   the next waiter, with a higher fencing token.
8. **The host returns.** {_log/protocol/local_state.py LocalState.load} recovers its member's
   identity and log. {_log/protocol/catch_up.py CatchUp} fetches what it has missed while the others
   keep writing, and another view change takes it in.
"""


def cite(match: re.Match[str]) -> str:
    """Return the Markdown for a `{path name}` in a walk. Exit if the file does not define it."""
    path, name = match.groups()
    file = SOURCE / ("" if path.startswith("_engine") else "replicated") / path
    source = file.read_text() if file.exists() else ""
    for part in name.split("."):
        if not re.search(rf"\b(class|def) {part}\b", source):
            sys.exit(f"{file} does not define {name}: update the walks in {__file__}")
    return f"`{name}` (`{path}`)"


def read_summary(package: Path) -> str:
    """Return the first paragraph of a package's or module's docstring, on one line."""
    file = package / "__init__.py" if package.is_dir() else package.with_suffix(".py")
    docstring = ast.get_docstring(ast.parse(file.read_text())) or ""
    return " ".join(docstring.split("\n\n")[0].split())


def describe(package: Path, sans_io: set[str], depth: int = 0) -> Iterator[str]:
    """Yield Markdown list items for a package and its direct subpackages."""
    name = ".".join(package.relative_to(SOURCE.parent).parts)
    note = " *(sans-I/O)*" if name in sans_io else ""
    yield f"{'  ' * depth}* `{package.name}`: {read_summary(package)}{note}"
    if depth == 0:
        for init in sorted(package.glob("*/__init__.py")):
            yield from describe(init.parent, sans_io, depth + 1)


def main() -> int:
    linter = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    contracts = {contract["id"]: contract for contract in linter["contracts"]}
    layers = [layer.split(" | ") for layer in contracts["layers"]["layers"]]
    sans_io = set(contracts["pure"]["source_modules"])
    packages = [SOURCE / name for layer in layers for name in layer]
    page = PAGE.format(
        walks=re.sub(r"\{(\S+)\s+(\S+)\}", cite, WALKS),
        layers="\n".join("   ".join(layer) for layer in layers),
        packages="\n".join(line for package in packages for line in describe(package, sans_io)),
    )
    return finish({TARGET: page})


if __name__ == "__main__":
    sys.exit(main())
