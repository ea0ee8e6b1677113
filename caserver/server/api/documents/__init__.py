"""The JSON bodies of requests and answers.

A document that only one handler uses may stand beside that handler.

* ``ca``: roots, leaves, configuration and plans, and the base class of all documents.
* ``acl``: tokens, policies and the ACL mode. ``login``: auth methods, binding rules and logins.
  ``hosts``: hosts, join tokens and bars.
* ``agent``: a server's description of itself, and the result of a reload.
  ``debug_config``: its settings under Consul's names.
* ``servers``: members, nodes, health and keys. ``holders``: who has not confirmed the roots, and why.
* ``federation``: partners. ``grants``: granted names and lifetimes. ``jwts``: JWT-SVIDs.
  ``pods``: the calls of the signer.
"""
