"""One function for each route: read the request, ask this server or the leader, return a document.

* ``agent``: ``/v1/agent``, with cached leaves, roots, metrics and ``authorize``.
* ``connect_ca``: the roots, the CA configuration, the signing of CSRs, and cleanups.
* ``ca_status``: the progress of a rotation, and the list of leaves. ``chains``: whether the chains verify.
* ``revocation``: starts and shows a revocation. ``denials``: denies a service new leaves.
  ``grants``: its names and lifetimes.
* ``holders``: lists and dismisses holders. ``reports``: takes their reports.
  ``pods``: leaves for the signer in Kubernetes.
* ``acl``: tokens, policies, bootstrap and the ACL mode. ``login``: logins, joins, auth methods and binding rules.
* ``hosts``: hosts and join tokens. ``machines``: machine strings, departures and bars.
  ``edits``: when access was last edited.
* ``federation``: partners and their bundles. ``spiffe_bundle``: our own bundle. ``jwts``: JWT-SVIDs and OIDC discovery.
* ``operator``: the servers, the leader, liveness and readiness. ``nodes``: Consul's members, catalog and node checks.
* ``snapshot``: saves and restores a backup. ``upgrade``: releases and the cluster level. ``ui``: serves the page.
* ``post_quantum``: the chains of a trial of ML-DSA. ``algorithms``: which parts of the mesh are post-quantum.
"""
