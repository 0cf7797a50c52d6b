"""Locks in FastAPI's dependencies. The test copies `manual` from docs/how-to/use-locks.md."""

from functools import partial
from typing import Annotated, Any

from fastapi import Depends, FastAPI
from fastapi.responses import JSONResponse
from manual import locked_accounts

from unisono import UnisonoError, blocking

cluster = blocking.connect()
app = FastAPI()
app.add_exception_handler(UnisonoError, lambda _, error: JSONResponse(repr(error), 500))


def in_a_block():
    with cluster.lock("accounts"):
        yield cluster.open("accounts", blocking.Dict)


@app.get("/block")
def deposit_in_a_block(accounts: Annotated[Any, Depends(in_a_block)]):
    return deposit(accounts)


@app.get("/handle")
def deposit(accounts: Annotated[Any, Depends(partial(locked_accounts, cluster))], lose=False):
    balance = accounts.get("ann", 0) + 1
    if lose:
        cluster.admin.break_lock("accounts", force=True)
    accounts.set("ann", balance)
    return balance
