"""The AIS services under asyncio; the source of `unisono.ais.blocking`."""
