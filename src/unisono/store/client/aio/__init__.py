"""The asyncio API of the store, from most of which the blocking one is generated."""
