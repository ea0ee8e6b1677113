"""Keeps leaves in Secrets of Kubernetes, and finds out whether their pods have loaded them.

The signer that holds a Lease acts like one workload agent: the same feed orders its leaves, the same ``check`` looks at its
programs, and the same reports reach the servers. A Secret takes the place of a directory. Begin with ``keeper``.

* ``keeper``: takes turns with the other signers. ``lease``: the election, and the memory of the roots.
* ``tenure``: the work while it has the Lease. ``mirror``: the objects of one namespace. ``objects``: their members.
* ``writer``: keeps one Secret equal to its identity. ``content``: what a Secret contains.
* ``consumers``: finds the pods of a Secret. ``evidence``: checks them, and derives the report on a service.
  ``looks``: limits the handshakes of all checks together.
"""
