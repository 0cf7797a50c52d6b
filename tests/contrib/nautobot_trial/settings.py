"""The settings for one of the stores, and what the trial needs with either."""

import os
from pathlib import Path

if "SENTINELS" in os.environ:
    from tests.contrib.nautobot_trial.redis_settings import *
else:
    from tests.contrib.nautobot_trial.unisono_settings import *

SECRET_KEY = "only for the trial"
ALLOWED_HOSTS = ["*"]
INSTALLATION_METRICS_ENABLED = False
JOBS_ROOT = str(Path(__file__).with_name("jobs"))
CELERY_TASK_ACKS_LATE = CELERY_TASK_REJECT_ON_WORKER_LOST = True
