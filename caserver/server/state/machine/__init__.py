"""Computes the next state from a state and a command. Begin with ``apply``.

Every server must get the same result, in every release. So this folder loads no parser of certificates, whose opinion
may change with its version, no clock and no keyring. Times, serial numbers and sealed keys are part of the command.

* ``apply``: the commands about roots and leaves, and the way to all others. ``refusals``: when those are refused.
* ``state_machine``: the interface for Raft. ``codec``: the stored bytes.
  ``request_ids``: gives a retry the first result.
* ``ledger``: records and evicts issued leaves. ``expiry``: when a root or leaf may be pruned.
* ``acl_apply``: tokens, policies and hosts. ``edits``: when each was last edited.
  ``bars``: refused machines and subjects. ``name_bars``: refused names of hosts.
* ``join_groups``: the hosts of one join token. ``host_ends``: when the host of a machine expires.
* ``grants_apply``: who owns a granted name. ``claims``: finds these names.
* ``federation_apply``: partners. ``jwt_apply``: the keys of JWT-SVIDs. ``trial_apply``: the trial of ML-DSA.
* ``trust_apply``: denied services, distrusted roots and dropped links.
  ``theft``: which keys a stolen root key takes with it.
* ``revocation``: its beginning, job and end. ``holders_apply``: dismissed, stranded and failing holders.
* ``removals``: keeps removed roots and hosts from returning. ``given_roots``: remembers external roots.
* ``restore_apply``: the commands of a restore.
  ``restore_rules``, ``restore_inputs``: what it takes from the backup, and what it keeps.
* ``members``: assigns the rules of restore, plan, theft and audit to each member.
  ``rows``: checks that such a table is complete.
* ``device_keys``: when a key in an HSM is released.
  ``inheritance``: protects the keys of the cluster that saved a backup.
* ``pending_key``: the end of the key of a CSR. ``sealing``, ``sealed_paths``: find and replace the sealed values.
* ``indexes``: fast lookups by name. ``collector``: hides the state from the garbage collector.
"""
