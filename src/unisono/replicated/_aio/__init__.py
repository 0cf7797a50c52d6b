"""The asyncio drivers for replicas, replicated objects and locks."""
