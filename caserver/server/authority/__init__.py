"""The work of the leader alone: it issues leaves, rotates roots, keeps the CA in order and decides on access.

Begin with ``authority``.

* ``authority``: the table of handlers, and the start of a term.
  ``dispatch``: checks leadership and permission of each request.
* ``writes``: the order and the retries of writes.
  ``exclusive_tasks``: keeps changes, cleanups and restores from overlapping.
* ``leaves/``: issuing and its rate limit. ``grants/``: names and lifetimes of services. ``jwts/``: JWT-SVIDs.
* ``rotation/``: changes of the CA, and revocations. ``post_quantum/``: the trial before ML-DSA.
  ``upkeep/``: renewals and cleanups.
* ``access/``: tokens, logins and hosts. ``machines/``: bars and shutdowns of machines.
* ``federation/``: partners. ``download``: fetches their bundles and key sets, through redirects and proxies.
* ``initialization``: the cluster ID, trust domain and first configuration.
  ``restoration``: restores a backup through the log. ``restored_ca``: its credentials, settings and trial signature.
* ``cluster_servers``: adds and removes servers, and transfers leadership. ``upgrade``: raises the cluster level.
* ``ca_keys``: opens the keys that sign. ``clock_guard``: detects a wrong wall clock.
* ``key_reach``: tests the key in an HSM on every server.
  ``device_sharing``: keeps servers from locking an HSM with wrong PINs.
"""
