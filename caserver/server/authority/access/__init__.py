"""The leader's decisions on tokens, policies, logins and hosts.

* ``tokens``: bootstrap, and the writes of tokens and policies.
  ``future_tokens``: ends tokens that a wrong clock has dated ahead.
* ``logins``: auth methods, binding rules, and the token of a login. ``jwt_check``: verifies its JWT.
* ``key_sets``: fetches and caches the keys of a ``JWKSURL``.
* ``hosts``: join tokens, joins, and logins with the key of a host.
  ``machine_joins``: makes a host from the JWT of a machine.
* ``acl_writes``: the steps that all these writes share. ``gathering``: lets routine logins share a commit.
* ``limits``: how many tokens, policies and hosts the state takes.
"""
