"""Write keys and send tasks until stdin ends, and then check that none of them was lost.

It runs in the worker's container, and prints the number of confirmed rounds after each.
"""

import select
import sys

from tasks import square

from unisono import blocking

ROUNDS_MAX = 100_000

with blocking.connect() as cluster:
    squares = cluster.open("squares", blocking.Dict[str, int])
    results = []
    while len(results) < ROUNDS_MAX and not select.select([sys.stdin], [], [], 0.05)[0]:
        number = len(results)
        squares.set(str(number), number * number)
        results.append(square.delay(number))
        print(len(results), flush=True)
    for number, result in enumerate(results):
        assert squares.get(str(number)) == result.get(timeout=120) == number * number, number
