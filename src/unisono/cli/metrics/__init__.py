"""`unisono metrics`: export metrics in the Prometheus or OpenMetrics text format.

The exporter is an ordinary client in a separate process. It rate-limits its status queries, so
scrapes cannot overload a daemon or a member.
"""
