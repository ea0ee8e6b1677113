"""Stores cluster secrets sealed by a key service, which two commands of the operator reach.

Read ``lines`` for the stored form, ``sealing`` for the two operations and their checks, ``command`` for one run of a
command, ``users`` for who runs it, and ``complaints`` for what may be shown of its standard error.
``verdicts`` carries the result from a running server to a command.
"""
