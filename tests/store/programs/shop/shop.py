"""The conformance application: a Django project for WSGI and ASGI. Run it to consume jobs."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

import unisono
from unisono import blocking

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    DEBUG=True,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={
        "default": {
            "BACKEND": "unisono.contrib.django.UnisonoCache",
            "OPTIONS": {"REQUEST_TIMEOUT": 60},
        }
    },
)
wsgi, asgi = get_wsgi_application(), get_asgi_application()

# The limits are generous, so that the result does not depend on the speed of the machine.
cluster = blocking.connect(timeout=60, lease=30)
async_cluster = unisono.connect(timeout=60, lease=30)
carts, visits = cluster.open("carts", blocking.Dict), cluster.open("visits", blocking.Counter)
orders, shipped = cluster.open("orders", blocking.Queue), cluster.open("shipped", blocking.Dict)
invoice_lock = cluster.lock("invoice")

# A server that imports before it forks passes open connections and a lease to its workers.
with cluster.lock("start"):
    cache.get("theme")


def answer(**fields):
    return JsonResponse({**fields, "worker": os.getpid()})


def in_pool(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def login(request, name):
    request.session["user"] = name
    return answer()


def cart(request, name):
    carts.set(user := request.session.get("user"), name)
    return answer(user=user, cart=carts.get(user), visit=visits.add())


def invoice(_request, name):
    """Take the next number. The request `slow` keeps the lock until its file is removed."""
    with invoice_lock as lock:
        numbers = lock.open("numbers", blocking.Dict)
        number = numbers.get("invoice", 0) + 1
        if name == "slow":
            Path(name).touch()
            while Path(name).exists():
                time.sleep(0.02)
        in_pool(numbers.set, "invoice", number)
        return answer(invoice=number, token=lock.token)


async def async_invoice(_request, name):
    """Under a WSGI server, each call has an event loop of its own."""
    async with async_cluster.lock("invoice", value=name) as lock:
        numbers = await lock.open("numbers", unisono.Dict)
        await numbers.set("invoice", number := await numbers.get("invoice", 0) + 1)
        return answer(invoice=number, token=lock.token)


def stale(_request, name):
    """Write from a pool after the lock has been taken away."""
    with suppress(unisono.LeaseLost), cluster.lock(name) as lock:
        handle = lock.open("stale", blocking.Dict)
        cluster.admin.break_lock(name, force=True)
        in_pool(handle.set, name, True)
    return answer()


def order(_request, name):
    orders.put(name)
    return answer()


VIEWS = login, cart, invoice, async_invoice, stale, order
urlpatterns = [path(f"{view.__name__}/<name>", view) for view in VIEWS]

if __name__ == "__main__":
    orders.consume(lambda job: shipped.set(job.value, True))
