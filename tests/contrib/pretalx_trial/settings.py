"""The settings for one of the stores, and what the trial needs with either."""

import os

if "SENTINELS" in os.environ:
    from tests.contrib.pretalx_trial.redis_settings import *
else:
    from tests.contrib.pretalx_trial.unisono_settings import *

STORAGES["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}
DATABASES["default"]["OPTIONS"] |= {"timeout": 60, "transaction_mode": "IMMEDIATE"}
CELERY_TASK_ACKS_LATE = not os.environ["EARLY_ACKS"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # saves CPU time and memory
SESSION_COOKIE_AGE = CELERY_RESULT_EXPIRES = 600  # or the data would grow throughout a run
