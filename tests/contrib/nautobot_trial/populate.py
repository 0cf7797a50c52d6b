"""Creates what the trial's clients use. `nautobot-server shell` runs this."""

import os

from django.apps import apps
from nautobot.extras.models import Job, Status
from nautobot.extras.signals import refresh_job_models
from nautobot.ipam.models import Prefix
from nautobot.users.models import Token, User


def populate() -> None:
    Token.objects.create(user=User.objects.create_superuser("trial"), key=os.environ["TOKEN"])
    Prefix.objects.create(prefix="10.0.0.0/8", status=Status.objects.get(name="Active"))
    refresh_job_models(None, apps=apps)
    Job.objects.filter(job_class_name="Exclusive").update(enabled=True)
