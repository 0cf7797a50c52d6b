"""Run a web service with replicated sessions, so that any process can serve any request.

    python examples/session_service.py --listen 127.0.0.1:7001 --data-dir web1 --http 8001
    python examples/session_service.py --listen 127.0.0.1:7002 --data-dir web2 --http 8002
    python examples/session_service.py --listen 127.0.0.1:7003 --data-dir web3 --http 8003

    curl -c jar -d name=ann http://127.0.0.1:8001/login
    curl -b jar http://127.0.0.1:8002/

Requires aiohttp. The processes form their own cluster, without a daemon or a database, and
sessions survive the failure of any one of them. A session expires when it has not been used for
`--idle` seconds.
"""

import argparse
import asyncio
import secrets
import sys

from aiohttp import web

import unisono
from unisono import Dict

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
COOKIE = "session"
TOKEN_CHARS_MAX = 64


class Service:
    """HTTP request handlers. `sessions` maps session tokens to user names."""

    def __init__(self, sessions: Dict[str, str], idle_seconds: float) -> None:
        self.sessions = sessions
        self.idle_seconds = idle_seconds

    async def login(self, request: web.Request) -> web.Response:
        name = str((await request.post()).get("name", ""))
        if not name:
            raise web.HTTPBadRequest(text="name is missing\n")
        token = secrets.token_urlsafe()
        # This returns once a majority has the write.
        await self.sessions.set(token, name, ttl=self.idle_seconds)
        response = web.Response(text=f"hello {name}\n")
        response.set_cookie(COOKIE, token, httponly=True, samesite="Lax")
        return response

    async def show(self, request: web.Request) -> web.Response:
        sessions, token = self.sessions, request.cookies.get(COOKIE, "")[:TOKEN_CHARS_MAX]
        await sessions.expire(token, self.idle_seconds)  # prolong the session
        name = await sessions.get(token)
        if name is None:
            raise web.HTTPUnauthorized(text="log in first\n")
        return web.Response(text=f"you are {name}, one of {await sessions.count()}\n")

    async def logout(self, request: web.Request) -> web.Response:
        await self.sessions.delete(request.cookies.get(COOKIE, "")[:TOKEN_CHARS_MAX])
        return web.Response(text="bye\n")


async def serve(arguments: argparse.Namespace) -> None:
    async with unisono.embedded(
        "web",
        listen=arguments.listen,
        peers=arguments.peers,
        key_file=arguments.key_file,
        data_dir=arguments.data_dir,
    ) as cluster:
        await cluster.ready()
        service = Service(await cluster.open("sessions", Dict[str, str]), arguments.idle)
        app = web.Application()
        app.add_routes(
            [
                web.get("/", service.show),
                web.post("/login", service.login),
                web.post("/logout", service.logout),
            ]
        )
        runner = web.AppRunner(app)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", arguments.http).start()
            print(f"ready on http://127.0.0.1:{arguments.http}", flush=True)
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--listen", required=True, help="address of this process; one of --peers")
    parser.add_argument("--peers", nargs="+", default=PEERS, help="addresses of all processes")
    parser.add_argument("--key-file", default="web.key", help="shared key; created if missing")
    parser.add_argument("--data-dir", required=True, help="directory of this process's data")
    parser.add_argument("--http", type=int, default=8001, help="HTTP port")
    parser.add_argument("--idle", type=float, default=1800, help="seconds until a session expires")
    arguments = parser.parse_args()
    try:
        asyncio.run(serve(arguments))
    except KeyboardInterrupt:
        sys.exit(130)
    except unisono.UnisonoError as error:
        sys.exit(f"session_service.py: {error}")
