"""The service in Django, as a project of one file: `python django_app.py runserver`."""

import sys

from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import HttpRequest, JsonResponse
from django.urls import path
from state import visit


def index(request: HttpRequest) -> JsonResponse:
    return JsonResponse(visit(float(request.GET.get("seconds", 0))))


urlpatterns = [path("", index)]

if __name__ == "__main__":
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
    execute_from_command_line(sys.argv)
