"""The agent on a service's host: it delivers identities as files, by SDS and by the Workload API.

Begin with ``process``. ``client.model`` decides when a leaf is renewed, and which roots are trusted.

* ``process``: start, reload and stop. ``restart``: continues from the state file. ``log_setup``: the log.
  ``pages``: metrics and probes.
* ``settings``: reads the settings. ``known_keys``: their defaults. ``access_settings``: those that the signer has, too.
* ``access``: where the token comes from. ``joining``: joins with a join string. ``join_attempts``: retries that.
  ``machines/``: joins with a JWT.
* ``delivery``: when files are written, and which command follows.
  ``files``: their names, formats and atomic replacement.
* ``ownership``: which files are set aside as foreign. ``password``: the password of keystores.
  ``occupancy``: keeps a second service out of a directory. ``state_claim``: keeps a second agent out of a state file.
* ``commands``: runs and retries ``exec``. ``turns``: delays it, so that replicas do not restart together.
* ``check``: tests that a program serves its new leaf. ``check_names``: finds the SNI for that.
  ``given``: keeps former leaves for it.
* ``effects``: which identity is reported as in effect. ``streams``: what the clients of the sockets have taken.
* ``sockets``: opens the Unix sockets. ``attestation``: which user gets which identity.
  ``grpc_server``: gRPC and its limits.
* ``sds``: serves Envoy. ``spiffe_api``, ``jwt_api``: the Workload API for X.509 and for JWT-SVIDs.
  ``jwt_cache``: reuses JWT-SVIDs.
* ``bundle_endpoint``: serves our bundle to other SPIFFE servers.
"""
