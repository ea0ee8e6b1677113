"""Pure functions that answer questions about a state. ``machine`` never uses them, so a release may change the answers.

* ``leaf_contents``: the names, subject and lifetime of a leaf. ``algorithms``: its key type.
* ``links``: which cross-signed certificates are served, and for how long. ``lineage``: the certificates of one issuer.
* ``lifecycle``: when old roots, expired leaves and cleanups are due. ``decisions``: which changes make a backup due.
* ``live_services``: the services with valid leaves. ``denial``: the denied ones, and their remaining leaves.
* ``hosts``: finds a host by name or ID. ``contacts``: detects cloned and silent hosts.
* ``held_keys``: the keys that were held below an external root. ``key_fates``: warns of keys that an HSM will destroy.
* ``partner_views``: which partners have confirmed our roots. ``restore_items``, ``restore_report``: what a restore brings back or removes.
* ``versions``: tells a conditional write whether its object has changed.
"""
