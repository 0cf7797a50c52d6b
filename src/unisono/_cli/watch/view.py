"""`unisono view`: the cluster on a page in a browser, for as long as the command runs."""

import asyncio
import secrets
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._client.discovery import find_instance
from unisono._linux.listen_socket import UNIX, Listener
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser, add_instance

TOKEN_BYTES: Final = 16
POLL_SECONDS: Final = 1.0


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "view",
        "Show the cluster as the daemon of this machine sees it on a page in a browser: nodes, "
        "links, quorum, groups, rates and what happened last. The page is there until Ctrl-C or "
        "SIGTERM, on this machine only, and only for who knows the address that is printed.",
        {0: "served until it was stopped", EXIT_FAILED: "the address cannot be used"},
    )
    add_instance(parser)
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        default="127.0.0.1:0",
        help="127.0.0.1:PORT, [::1]:PORT or unix:PATH (default: 127.0.0.1 and a free port)",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Serve until a signal: 0, or 1 with the reason in words."""
    given = parser().parse_args(arguments)
    try:
        find_instance(given.instance)
        listener = Listener(given.listen)
    except UnisonoError as reason:
        print(f"unisono view: {reason}", file=sys.stderr)
        return EXIT_FAILED
    try:
        asyncio.run(_serve(given.instance, listener))
    finally:
        listener.close()
    return 0


async def _serve(instance: Path | None, listener: Listener) -> None:
    from unisono._cli.http_server import Server
    from unisono._cli.watch.history import History
    from unisono._cli.watch.page_server import serve_page
    from unisono._cli.watch.poll import now, poll

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    history = History(now())
    token = secrets.token_urlsafe(TOKEN_BYTES)

    async def watch() -> None:
        async for _ in poll(instance, history, POLL_SECONDS):
            pass

    async with asyncio.TaskGroup() as tasks:
        server = Server(listener.socket, serve_page(token, lambda: history.picture), tasks)
        watching = tasks.create_task(watch())
        print(_introduce(listener.where, token), flush=True)
        await stop.wait()
        server.close()
        watching.cancel()


def _introduce(where: str, token: str) -> str:
    if where.startswith(UNIX):
        path = where.removeprefix(UNIX)
        return (
            f"{where} serves /{token}/\nFrom another machine: ssh -L 8080:{path} THIS-MACHINE, "
            f"then open http://localhost:8080/{token}/"
        )
    return f"{where}/{token}/\nOpen this address in a browser. Press Ctrl-C to stop."
