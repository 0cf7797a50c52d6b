"""pretalx on the cluster that UNISONO_URL and UNISONO_CREDENTIALS name."""

from pretalx.settings import *

CACHES = {
    "default": {"BACKEND": "unisono.contrib.django.UnisonoCache", "LOCATION": "unisono://"},
    "sessions": {
        "BACKEND": "unisono.contrib.django.UnisonoCache",
        "OPTIONS": {"NAME": "sessions", "MAX_BYTES": None},
    },
}
SESSION_ENGINE = "unisono.contrib.django"
SESSION_CACHE_ALIAS = "sessions"

CELERY_BROKER_TRANSPORT = "unisono.contrib.celery:Transport"
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "unisono://"
CELERY_TASK_ALWAYS_EAGER = False
CELERY_TASK_ACKS_LATE = CELERY_TASK_REJECT_ON_WORKER_LOST = True
