"""The way from a command to the servers.

Begin with ``api``.

* ``api``: which address, TLS files and token a command uses; sends its requests.
* ``routes``: each route with its types; generated. ``endpoint``: the class of such a route.
* ``failover``: when a request goes on to the next server. ``retries``: repeats it during an outage.
* ``levels``: refuses a feature above the cluster level.
  ``spiffe_ids``: accepts a SPIFFE ID in place of a service's name.
"""
