"""Stores cluster secrets sealed by a key service, which two commands of the operator reach.

Read ``lines`` for the stored form, ``sealing`` for the two operations and their checks, and ``users`` for who runs a
command. ``common.command_output`` runs it, and ``common.text.complaints`` decides what may be shown of its standard error.
``verdicts`` carries the result from a running server to a command. ``opener`` tells a dead line from an outage.
``rescue`` lets a running server seal its secrets anew.
"""
