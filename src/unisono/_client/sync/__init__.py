"""The blocking client. Most modules are generated from `unisono._client.aio`."""
