"""The service in FastAPI: `uvicorn --workers 4 fastapi_app:app`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from state import visit

import unisono
from unisono import Counter


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, Counter]]:
    cluster = unisono.connect()  # the first call connects, so the service can start in an outage
    try:
        yield {"visits": await cluster.open("visits", Counter)}
    finally:
        await cluster.close()


app = FastAPI(lifespan=lifespan)


@app.get("/async")
async def on_the_loop(request: Request) -> dict[str, int]:
    return {"visit": await request.state.visits.add(), "worker": os.getpid()}


@app.get("/")
def in_a_thread(seconds: float = 0) -> dict[str, int]:
    return visit(seconds)
