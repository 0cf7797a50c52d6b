"""Synchronous storage of replicated logs, in the format that docs/reference/storage.md describes.

`log_store` is the writer that a replica uses. `maintenance` inspects, backs up and restores data
directories. Everything in this package blocks, so it must not be called on the event loop.
"""
