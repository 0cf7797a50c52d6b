"""The blocking API of the store. It must not import asyncio."""
