"""The table of all routes, and the OpenAPI document that is derived from it.

Begin with ``table``.

* ``table``: each path with its handler, permission and limits. ``openapi``: derives ``/openapi.json``.
* ``acl``: the rows for access control. ``federation``: the rows for partners and JWT-SVIDs.
"""
