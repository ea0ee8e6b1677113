"""Machines that join with a JWT of their platform in place of a join token.

A machine is a ``Principal``: an issuer, and the value of the claim that the auth method names. It is in one of three states.

* It has **no host**. Its JWT can log in, and can join.
* It has **one host**. Only the key of that host counts, so a copied JWT gets nothing.
* It is **barred**, because an operator has revoked or deleted its host. No auth method accepts its JWTs.

The join itself is a step of ``access.hosts``, in ``access.machine_joins``.

* ``presence``: records a shutdown; bars and readmits a machine.
* ``revoking``: the bars that a revocation adds, and its warnings about logins.
"""
