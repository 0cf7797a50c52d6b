"""The service in Celery, with a directory as its broker: `celery -A tasks worker`."""

from pathlib import Path

from celery import Celery
from state import visit

for directory in ("queue", "results"):
    Path(directory).mkdir(exist_ok=True)
app = Celery(broker="filesystem://", backend=Path("results").absolute().as_uri())
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}


@app.task
def count_visit() -> dict[str, int]:
    return visit()
