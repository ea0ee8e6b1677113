"""The verdict on the health of the cluster. Its rules are in ``caserver.health``.

* ``gathering``: collects the facts, and notes the parts that cannot be read.
* ``handler``: answers ``/v1/operator/checks``. ``tally``: counts the findings for the metric.
"""
