"""The Celery application of compose.yaml. It finds the members through `UNISONO_URL`."""

from celery import Celery

app = Celery("tasks", broker="unisono://", backend="unisono://")
app.conf.update(
    broker_transport="unisono.contrib.celery:Transport",
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    result_expires=3600,
)


@app.task
def square(number: int) -> int:
    return number * number
