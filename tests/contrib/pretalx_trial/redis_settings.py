"""pretalx on Redis, through the Sentinels that SENTINELS lists."""

import os

from pretalx.settings import *

_SENTINELS = [each.split(":") for each in os.environ["SENTINELS"].split(",")]

DJANGO_REDIS_CONNECTION_FACTORY = "django_redis.pool.SentinelConnectionFactory"
CACHES = {
    "default": {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://trial/1",
        "OPTIONS": {
            "SENTINELS": _SENTINELS,
            "CONNECTION_POOL_CLASS": "redis.sentinel.SentinelConnectionPool",
        },
    }
}
SESSION_CACHE_ALIAS = "default"

CELERY_BROKER_URL = ";".join(f"sentinel://{host}:{port}" for host, port in _SENTINELS)
CELERY_RESULT_BACKEND = CELERY_BROKER_URL
# With the default of an hour, the task of a killed worker would look lost.
CELERY_BROKER_TRANSPORT_OPTIONS = {"master_name": "trial", "visibility_timeout": 10}
CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = {"master_name": "trial"}
CELERY_RESULT_BACKEND_ALWAYS_RETRY = True
CELERY_TASK_ALWAYS_EAGER = False
CELERY_TASK_ACKS_LATE = CELERY_TASK_REJECT_ON_WORKER_LOST = True
