"""Creates an event and its administrator, and COUNT users and drafts, in pretalx's environment."""

import sys
from datetime import date

import django

django.setup()

from django_scopes import scopes_disabled
from pretalx.event.domain.event import create_event
from pretalx.event.domain.organiser import create_organiser_with_team
from pretalx.mail.models import QueuedMail
from pretalx.person.models import User

count, address, password = sys.argv[1:]
numbers, day = range(1, int(count) + 1), date(2040, 1, 1)
administrator = User(email=address, name="Administrator", is_administrator=True)
administrator.set_password(password)
administrator.save()
with scopes_disabled():
    organiser, _ = create_organiser_with_team(name="Trial", slug="trial", users=[administrator])
    details = {"name": "Trial", "slug": "trial", "date_from": day, "date_to": day, "email": address}
    event = create_event(organiser=organiser, locales=["en"], locale="en", **details)
    User.objects.bulk_create(
        User(email=f"user{n}@trial.test", name="User", code=f"U{n}") for n in numbers
    )
    QueuedMail.objects.bulk_create(
        QueuedMail(pk=n, event=event, to=f"draft{n}@trial.test", subject="News", text="Hello")
        for n in numbers
    )
