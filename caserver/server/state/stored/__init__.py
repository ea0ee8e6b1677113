"""Declares everything that servers replicate.

* ``model``: the state, with roots, configuration and ledger; begin there.
  ``level_numbers``: the cluster level of each feature.
* ``commands``, ``machine_commands``, ``revocation_commands``: the entries of the log.
  ``results``: their outcomes and reasons for refusal.
* ``acl``: tokens and policies. ``login``: auth methods, binding rules and hosts. ``edits``: the times of their edits.
  ``name_bar``: the refused name of a host, with its command.
* ``federation``: partners. ``jwt_issuer``: the keys of JWT-SVIDs.
  ``holders``: dismissals, failures and the job of a revocation.
* ``sealed``: the form of an encrypted value. ``custody``: who keeps the keys of an issuer.
  ``value``, ``command``: the base classes.
"""
