"""HTTP connections: bytes become requests, within limits. Nothing here knows a route.

Begin with ``front``.

* ``front``: one connection, with its timeouts. ``incoming``: parses requests, and refuses invalid HTTP.
* ``outgoing``: sends a long answer in slices. ``pace``: the rate limit for unauthenticated requests.
* ``origin``: refuses cross-origin requests, foreign host names, blocked paths and networks, and exposed plain HTTP.
"""
