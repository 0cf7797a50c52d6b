"""Play the same generated calls to Redis and to Unisono, and compare the answers.

`play` generates, compares and shrinks. `broker`, `results` and `cache` define the calls, and
`differences` is the table of the differences that remain.
"""
