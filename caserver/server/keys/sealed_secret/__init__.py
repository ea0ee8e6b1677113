"""Stores cluster secrets sealed by a key service, which two commands of the operator reach.

* ``lines``: the stored form. ``sealing``: seals and opens, and checks each result.
  ``users``: as which user a command runs.
* ``opener``: tells a dead line from an outage. ``rescue``: lets a running server seal its secrets anew.
* ``verdicts``: carries the result from a running server to a command, through systemd.

``common.command_output`` runs a command, and ``common.text.complaints`` decides what may be shown of its standard
error.
"""
