"""Reads settings files in HCL or JSON, for the server, the workload agent and the signer.

Begin with ``sources``.

* ``sources``: merges files, variables and flags, and decides which wins. ``document``: parses HCL and JSON.
* ``skipped``: finds settings in a directory that are not read.
* ``log_settings``: log levels. ``ownership``: users, groups and modes.
  ``paths``: finds a directory that may not be entered.
"""
