"""The blocking client. Most modules are generated from `unisono.engine.client.aio`."""
