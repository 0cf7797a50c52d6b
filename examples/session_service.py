"""Run a web service with replicated sessions, so that any process can serve any request.

    python examples/session_service.py --listen 127.0.0.1:7001 --http 8001
    python examples/session_service.py --listen 127.0.0.1:7002 --http 8002
    python examples/session_service.py --listen 127.0.0.1:7003 --http 8003

    curl -c jar -d name=ann http://127.0.0.1:8001/login
    curl -b jar http://127.0.0.1:8002/

Requires aiohttp. The processes form their own cluster, without a daemon or a database, and
sessions survive the failure of any one of them.
"""

import argparse
import asyncio
import secrets
import sys

from aiohttp import web

import unisono
from unisono.replicated import Dict

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
COOKIE = "session"


class Service:
    """HTTP request handlers. `sessions` maps session tokens to user names."""

    def __init__(self, sessions: Dict) -> None:
        self.sessions = sessions

    async def login(self, request: web.Request) -> web.Response:
        name = str((await request.post()).get("name", ""))
        if not name:
            raise web.HTTPBadRequest(text="name is missing\n")
        token = secrets.token_urlsafe()
        await self.sessions.set(token, name)  # returns once a majority has the write
        response = web.Response(text=f"hello {name}\n")
        response.set_cookie(COOKIE, token, httponly=True, samesite="Lax")
        return response

    async def show(self, request: web.Request) -> web.Response:
        # Avoid a stale read: the user may have just logged out through another process.
        sessions = await self.sessions.latest()
        name = sessions.get(request.cookies.get(COOKIE))
        if name is None:
            raise web.HTTPUnauthorized(text="log in first\n")
        return web.Response(text=f"you are {name}, one of {len(sessions)}\n")

    async def logout(self, request: web.Request) -> web.Response:
        await self.sessions.delete(request.cookies.get(COOKIE))
        return web.Response(text="bye\n")


async def serve(listen: str, peers: list[str], key_file: str, port: int) -> None:
    async with unisono.embedded("web", listen=listen, peers=peers, key_file=key_file) as node:
        service = Service(await node.replicated("sessions", Dict))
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
            await web.TCPSite(runner, "127.0.0.1", port).start()
            print(f"ready on http://127.0.0.1:{port}", flush=True)
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--listen", required=True, help="address of this process; one of --peers")
    parser.add_argument("--peers", nargs="+", default=PEERS, help="addresses of all processes")
    parser.add_argument("--key-file", default="web.key", help="shared key; created if missing")
    parser.add_argument("--http", type=int, default=8001, help="HTTP port")
    arguments = parser.parse_args()
    try:
        asyncio.run(serve(arguments.listen, arguments.peers, arguments.key_file, arguments.http))
    except KeyboardInterrupt:
        sys.exit(130)
    except unisono.UnisonoError as error:
        sys.exit(f"session_service.py: {error}")
