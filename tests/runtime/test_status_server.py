"""Tests for the status socket."""

import asyncio
import json
from pathlib import Path


async def ask(path: Path) -> object:
    reader, writer = await asyncio.open_unix_connection(str(path))
    try:
        return json.loads(await reader.read())
    finally:
        writer.close()
