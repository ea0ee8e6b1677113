"""Every operation between the servers, declared once: request, answer, permission, timeout and cluster level.

Begin with ``request``.

* ``request``: how an operation is declared. ``table``: collects all operations, and checks their level.
* ``ca``: leaves and changes of the CA. ``pods``: leaves for pods. ``grants``: names and lifetimes. ``jwts``: JWT-SVIDs.
* ``revocation``: the orders of a revocation, and dismissals. ``receipts``: the exchange of the records of holders.
* ``acl``: tokens and policies. ``login``: logins, auth methods and hosts. ``federation``: partners.
* ``cluster``: servers, audit events and restores. ``health``: faults and findings.
  ``former_health``: their forms for older servers.
  ``post_quantum``: the trial of ML-DSA.
"""
