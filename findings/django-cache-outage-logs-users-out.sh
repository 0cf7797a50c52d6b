#!/usr/bin/env bash
# Django 5.2.20: with sessions in a cache, one refused connection logs the user out for good.
#
# The session engine takes any exception of the cache for a missing session. The middleware then deletes the cookie,
# so the user stays logged out when the cache returns with all its data, as after a failover.
cd "$(dirname "$0")"
packages=(django==5.2.20 redis==8.2.1)
. ./python.sh
observe <<'END'
import socket

from django.conf import settings
from django.contrib.sessions.middleware import SessionMiddleware
from django.http import HttpRequest, HttpResponse

refusing = socket.socket()
refusing.bind(("127.0.0.1", 0))
cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://%s:%d" % refusing.getsockname()}
settings.configure(SESSION_ENGINE="django.contrib.sessions.backends.cache", CACHES={"default": cache})
request = HttpRequest()
request.COOKIES["sessionid"] = "a" * 32
response = SessionMiddleware(lambda request: HttpResponse(request.session.get("user", "anonymous")))(request)
expect("response", (response.status_code, response.content), (200, b"anonymous"))
expect("lifetime of the session cookie", response.cookies["sessionid"]["max-age"], 0)
END
