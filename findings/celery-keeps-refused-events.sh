#!/usr/bin/env bash
# Celery 5.7.0: a sender keeps every `task-sent` event that it fails to publish, and reports nothing.
#
# The dispatcher treats any exception as an outage of the broker, and appends the event to a buffer that has no limit.
# Only a worker flushes its buffer. In a web server, the events stay even after the broker accepts events again.
cd "$(dirname "$0")"
packages=(celery==5.7.0 kombu==5.7.0)
. ./python.sh
observe <<'END'
import logging.handlers

from celery import Celery
from kombu.transport import memory

refuses = True


class Channel(memory.Channel):
    def basic_publish(self, message, exchange, routing_key, **options):
        if refuses and exchange == "celeryev":
            raise PermissionError("no permission to publish events")
        return super().basic_publish(message, exchange, routing_key, **options)


class Transport(memory.Transport):
    Channel = Channel


logging.getLogger().addHandler(log := logging.handlers.BufferingHandler(1000))
app = Celery(broker="memory://localhost", broker_transport="__main__:Transport", task_send_sent_event=True)
for _ in range(50):
    app.send_task("add")
expect("warnings and errors", log.buffer, [])
expect("events kept after 50 tasks", len(app.amqp._event_dispatcher._outbound_buffer), 50)
refuses = False
app.send_task("add")
expect("events kept after one has been accepted", len(app.amqp._event_dispatcher._outbound_buffer), 50)
END
