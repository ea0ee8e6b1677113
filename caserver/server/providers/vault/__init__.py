"""The provider ``vault``: root and intermediate keys live in PKI engines of a Vault or OpenBao server.

Begin with ``provider``, which creates the certificates and signs leaves. It talks to the server through ``pki_engine`` (Vault's
API), ``session`` (token and login) and ``connection`` (HTTP). ``health`` watches the provider in use, and ``cleanup`` removes
what a former configuration left at the server. ``config_keys`` reads a configuration into ``settings``.
"""
