"""Send a task every second, and print its result."""

import itertools
import time

from tasks import square

for number in itertools.count(1):
    print(f"{number} squared is {square.delay(number).get()}", flush=True)
    time.sleep(1)
