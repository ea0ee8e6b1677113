"""Access control without side effects: permissions, rules, auth methods and decisions.

Begin with ``gate``.

* ``gate``: finds the token of a request, and allows or refuses it. ``refusals``: limits how often refusals are logged.
* ``policy_text``: parses the rules of a policy. ``permissions``: which rule wins, by exact name or prefix.
* ``auth_methods``: valid settings of an auth method; the claims and the clock skew that a JWT may have.
* ``binding_rules``: which services a JWT stands for. ``selector``: the language of their conditions.
* ``issuers/``: warnings about rules that admit strangers. ``outlines``: which texts a pattern of a selector can match.
* ``machines/``: which machine a JWT names.
"""
