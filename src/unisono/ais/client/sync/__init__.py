"""The blocking AIS client, generated from `unisono.ais.client.aio`."""
