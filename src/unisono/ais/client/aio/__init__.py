"""The asyncio AIS client, from which the blocking client is generated."""
