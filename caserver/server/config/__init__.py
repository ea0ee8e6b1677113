"""Files, environment and flags become the settings of one server.

Begin with ``agent_config``.

* ``agent_config``: reads all sections. ``reader``: collects their faults and warnings.
  ``known_keys``: each setting with its default.
* ``scopes``: whether a setting is local or a fact of the cluster. ``comparisons``: the settings that servers compare.
* ``consul_keys``: which keys of Consul are ignored or refused. ``former_keys``: the keys of earlier releases.
* ``servers``: the node name, the peers and the cluster secret. ``seal_settings``: the commands that seal that secret.
* ``listeners``: ports, Unix sockets and limits of the API. ``addresses``: valid IP addresses and DNS names.
* ``interfaces``: address templates such as ``GetPrivateIP``.
* ``tls_settings``: the settings of HTTPS. ``listener_tls``: checks and loads its certificate files.
* ``acl_settings``: the default policy and the tokens in a file. ``audit_settings``: the place of the audit trail.
* ``snapshot_settings``: automatic backups.
  ``device_settings``, ``device_timeouts``: the module, PIN and timeouts of an HSM.
"""
