"""The server: ``caserver server``. It replicates the CA, answers the HTTP API, and signs while it leads.

Begin with ``daemon.assembly``, which builds one server from the other rooms. Only ``keys`` opens a sealed value.

* ``daemon/``: start, reload, stop, readiness and automatic backups. ``config/``: the settings of one server.
* ``api/``: the HTTP API. ``ui/``: the page for browsers, with a script for each section.
* ``node/``: the leaf cache, forwarding to the leader, and backup files. ``operations/``: the requests between servers.
* ``authority/``: the decisions of the leader on leaves, rotations, revocations, tokens and partners.
* ``providers/``: where the CA keys live. ``ca_settings/``: the replicated CA configuration.
* ``acl/``: who has which permission. ``audit/``: the audit trail. ``holders/``: who has a leaf, and who is behind.
* ``state/``: the replicated data. ``raft/``: elections and the log. ``replication/``: joins these two.
* ``internode/``: which servers belong together. ``keys/``: the cluster secret, and all that it seals.
* ``imports/``: takes over the data of Consul and of the first release.

This wing may import ``health``, ``pki``, ``common`` and ``errors``. It never imports ``host``, ``client`` or ``cli``.
"""
