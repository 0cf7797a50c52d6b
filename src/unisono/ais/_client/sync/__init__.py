"""The blocking AIS client, generated from `unisono.ais._client.aio`."""
