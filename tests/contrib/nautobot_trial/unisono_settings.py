"""Nautobot on the cluster that UNISONO_URL and UNISONO_CREDENTIALS name."""

from nautobot.core.settings import *

CACHES = {"default": {"BACKEND": "unisono.contrib.django.UnisonoCache", "LOCATION": "unisono://"}}
EXTRA_INSTALLED_APPS = ["health_check.cache"]  # Nautobot's own check pings only Redis
CELERY_BROKER_TRANSPORT = "unisono.contrib.celery:Transport"
CELERY_BROKER_URL = "unisono://"
