"""The client needs nothing that only Linux has. This imitates another platform; it is not one."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from tests.store.server.gateway.test_authentication import Site

PROGRAM = """
import os, select, signal, sys, time

def hide(module, *prefixes):
    for name in [name for name in vars(module) if name.startswith(prefixes)]:
        delattr(module, name)

hide(select, "epoll", "EPOLL", "poll", "POLL")
import asyncio, random, socket, ssl, threading  # these have their own ways on each platform
hide(os, "register_at_fork", "fork", "geteuid", "getuid", "memfd", "pidfd", "eventfd", "O_CLOEXEC")
hide(socket, "CMSG_", "SO_PEERCRED", "SO_PASSCRED", "SCM_", "MSG_NOSIGNAL", "SOCK_NONBLOCK")
hide(time, "CLOCK_", "clock_gettime")
hide(signal, "SIGKILL", "pthread_")
socket.socket.sendmsg = socket.socket.recvmsg = None
for name in ("fcntl", "ctypes", "resource", "pwd", "grp", "cryptography", "unisono._os.linux"):
    sys.modules[name] = None

import unisono
from unisono import blocking

async def main():
    async with unisono.connect(sys.argv[1], credentials=sys.argv[2]) as client, client.lock("a"):
        await (await client.open("carts", unisono.Dict)).set("ann", 3)

asyncio.run(main())
with blocking.connect(sys.argv[1], credentials=sys.argv[2]) as client, client.lock("a"):
    print(client.open("carts", blocking.Dict).get("ann"))
"""


@pytest.mark.long
async def test_client_works_without_linux_interfaces(tmp_path: Path) -> None:
    site = await asyncio.to_thread(Site, tmp_path)
    async with site.serve():
        command = [sys.executable, "-c", PROGRAM, f"tls://{site.address}", str(site.pem)]
        assert await asyncio.to_thread(subprocess.check_output, command) == b"3\n"
