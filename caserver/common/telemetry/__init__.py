"""Logs and metrics.

* ``logs``: the format of log lines, without secrets. ``metrics``: the name of every metric, and Prometheus' format.
"""
