#!/usr/bin/env bash
# Celery 5.7.0 (prefork, Redis 7.0, `task_acks_late`): a warm shutdown lets a task succeed, and still returns it to the queue.
#
# A worker that stops forgets each task whose start it has not yet heard of, although its child is running it. The result is
# then ignored and the message is never acknowledged, so the task runs again. Once `inspect active` lists it, all is well.
cd "$(dirname "$0")"
packages=(celery==5.7.0 billiard==4.3.2 kombu==5.7.0 packaging==26.3 redis==8.2.1)
. ./python.sh
apt-get download -qq 'redis-tools=5:7.0.*' libjemalloc2 liblzf1 libatomic1 2>/dev/null
for archive in *.deb; do dpkg -x "$archive" .; done
ln -s redis-check-rdb usr/bin/redis-server # one program, which goes by its name
cat >shop.py <<'END'
import os
import signal
import time
from pathlib import Path

from celery import Celery
from celery.signals import task_received
from kombu.asynchronous import get_event_loop

app = Celery(broker=f"redis+socket://{os.getcwd()}/socket")
app.conf.task_acks_late = True


@app.task(name="work")
def work():
    time.sleep(1)
    if os.environ["STOP"] == "later":
        os.kill(os.getppid(), signal.SIGTERM)
    time.sleep(1)
    Path("finished").touch()


@task_received.connect
def stop_while_handing_over(**_):
    """Stop in the turn of the event loop that sends the task to the child."""
    if os.environ["STOP"] == "at once":
        get_event_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)
END
LD_LIBRARY_PATH=$(echo "$PWD"/usr/lib/*-linux-gnu) observe <<'END'
import os
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, ".")
from shop import app, work


def run(stop):
    Path("finished").unlink(missing_ok=True)
    work.delay()
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-c1", "--without-mingle", "--without-gossip"]
    subprocess.run(command, env={**os.environ, "STOP": stop}, capture_output=True, timeout=60, check=True)
    return Path("finished").exists(), app.control.purge()


command = ["usr/bin/redis-server", "--port", "0", "--save", "", "--unixsocket", "socket"]
with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
    try:
        app.connection().ensure_connection(max_retries=10)
        expect("finished and still queued, if stopped a second into the task", run("later"), (True, 0))
        expect("the same, if stopped while the task is handed over", run("at once"), (True, 1))
    finally:
        server.terminate()
END
