"""Nautobot on Redis, through the Sentinels that SENTINELS lists."""

import os

from nautobot.core.settings import *

_SENTINELS = [each.split(":") for each in os.environ["SENTINELS"].split(",")]

DJANGO_REDIS_CONNECTION_FACTORY = "django_redis.pool.SentinelConnectionFactory"
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://trial/1",
        "OPTIONS": {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": _SENTINELS},
    }
}
CELERY_BROKER_URL = ";".join(f"sentinel://{host}:{port}" for host, port in _SENTINELS)
# With the default of an hour, the job of a killed worker would look lost.
CELERY_BROKER_TRANSPORT_OPTIONS = {"master_name": "trial", "visibility_timeout": 60}
