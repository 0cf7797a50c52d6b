"""`unisono view`: serve a live view of the cluster to a web browser."""

import asyncio
import secrets
import signal
import sys
from collections.abc import Sequence
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._os.command import EXIT_FAILED, CommandParser
from unisono._os.linux.listen_socket import UNIX, Listener
from unisono.cli.target import Target, add_target

TOKEN_BYTES: Final = 16
POLL_INTERVAL_SECONDS: Final = 1.0


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "view",
        "Serve a web page that shows the store's voters, latency, quota, locks and clients, "
        "and the ring's nodes, quorum, the links "
        "between all nodes, graphs, incidents and groups. The page is available until Ctrl-C or "
        "SIGTERM, only from this host, and only at the secret URL that is printed.",
        {0: "the server was stopped", EXIT_FAILED: "cannot listen on the address"},
    )
    add_target(parser)
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        default="127.0.0.1:0",
        help="listen on 127.0.0.1:PORT, [::1]:PORT or unix:PATH (default: a free port on "
        "127.0.0.1)",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Serve the page until a signal arrives, and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        target = Target(options)
        listener = Listener(options.listen)
    except UnisonoError as error:
        print(f"unisono view: {error}", file=sys.stderr)
        return EXIT_FAILED
    try:
        asyncio.run(_serve(target, listener))
    finally:
        listener.close()
    return 0


async def _serve(target: Target, listener: Listener) -> None:
    from unisono._daemon.http_server import Server
    from unisono.cli.watch.history import History
    from unisono.cli.watch.page_server import serve_page
    from unisono.cli.watch.poll import now, poll

    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    history = History(now())
    token = secrets.token_urlsafe(TOKEN_BYTES)

    async with asyncio.TaskGroup() as tasks:
        server = Server(listener.socket, serve_page(token, lambda: history.snapshot), tasks)
        watcher = tasks.create_task(poll(target, history, POLL_INTERVAL_SECONDS))
        print(_format_address(listener.display_address, token), flush=True)
        await stop.wait()
        server.close()
        watcher.cancel()


def _format_address(address: str, token: str) -> str:
    if address.startswith(UNIX):
        path = address.removeprefix(UNIX)
        return (
            f"{address} serves /{token}/\nFrom another machine: ssh -L 8080:{path} THIS-MACHINE, "
            f"then open http://localhost:8080/{token}/"
        )
    return f"{address}/{token}/\nOpen this address in a browser. Press Ctrl-C to stop."
