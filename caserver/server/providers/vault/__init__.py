"""The provider ``vault``: root and intermediate keys live in PKI engines of a Vault or OpenBao server.

Begin with ``provider``.

* ``provider``: creates the certificates and signs leaves. ``cross_signing``: links two roots.
  ``factory``: builds the provider.
* ``config_keys``: reads a configuration into ``settings``, and decides when a stored secret is kept.
  ``settings``: its values.
* ``endpoint``: which address and credentials count, also from ``VAULT_ADDR``.
  ``tls_files``: the certificates for the connection.
* ``pki_engine``: the paths of Vault's API. ``connection``, ``answers``: HTTP, with its limits.
  ``standbys``: reaches the active server. ``outages``: the errors when no usable answer comes.
* ``session``: logs in. ``lockout``: limits failed logins. ``tokens``: checks and renews the token.
  ``token_facts``: its limits.
*
  ``permissions``, ``mount_checks``, ``root_checks``: check the token's policy, the mounts and the root before anything is written.
* ``health``: watches the provider in use. ``trials``: tests signing and credentials.
  ``diagnosis``: explains a failed signature.
* ``naming``: the names of our objects in Vault. ``cleanup``: removes those of a former configuration.
"""
