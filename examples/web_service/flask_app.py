"""The service in Flask: `flask --app flask_app run --debug`."""

from flask import Flask, request
from state import visit

app = Flask(__name__)


@app.get("/")
def index() -> dict[str, int]:
    return visit(request.args.get("seconds", 0, type=float))
