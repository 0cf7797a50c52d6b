"""The service without a framework: `gunicorn -w 4 wsgi_app:app`."""

import json
from urllib.parse import parse_qsl
from wsgiref.types import StartResponse, WSGIEnvironment

from state import visit


def app(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    query = dict(parse_qsl(environ["QUERY_STRING"]))
    body = json.dumps(visit(float(query.get("seconds", 0))))
    start_response("200 OK", [("Content-Type", "application/json")])
    return [body.encode()]
