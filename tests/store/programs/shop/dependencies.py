"""Locks in FastAPI's dependencies. The test copies `manual` from docs/how-to/use-locks.md."""

from functools import partial
from typing import Annotated, Any

from fastapi import Depends, FastAPI
from fastapi.responses import JSONResponse
from manual import locked_accounts

from unisono import UnisonoError, blocking, connect

cluster = blocking.connect()
app = FastAPI()
app.add_exception_handler(UnisonoError, lambda _, error: JSONResponse(repr(error), 500))


def in_a_block():
    with cluster.lock("accounts"):
        yield cluster.open("accounts", blocking.Dict)


def without_waiting():
    held = cluster.lock("accounts").acquire(wait=False)
    assert held
    try:
        yield held.open("accounts", blocking.Dict)
    finally:
        held.release()


@app.get("/block")
def reset(accounts: Annotated[Any, Depends(in_a_block)]):
    accounts.set("ann", -1)


@app.get("/lost")
def reset_too_late(accounts: Annotated[Any, Depends(without_waiting)]):
    cluster.admin.break_lock("accounts", force=True)
    accounts.set("ann", -1)


@app.get("/manual")
async def deposit(accounts: Annotated[Any, Depends(partial(locked_accounts, connect()))]):
    await accounts.set("ann", balance := await accounts.get("ann", 0) + 1)
    return balance


@app.get("/endpoint")
def deposit_in_a_thread():
    with cluster.lock("accounts"):
        accounts = cluster.open("accounts", blocking.Dict)
        accounts.set("ann", balance := accounts.get("ann", 0) + 1)
    return balance
