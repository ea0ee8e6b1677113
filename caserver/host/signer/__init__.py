"""The signer: a client of the servers that gives the pods of a Kubernetes cluster their leaves and roots.

Begin with ``signer``.

* ``signer``: the process, its readiness and metrics. ``part``: one of its loops. ``settings``: reads its files.
* ``watch``: follows the requests of kubelets. ``answers``: has them signed, or keeps them open.
  ``orders``: checks or denies one.
* ``rules``: maps a namespace and service account to a service. ``holders``: tells the servers which pods are gone.
* ``roots``: writes the ClusterTrustBundle. ``published``: which roots it keeps there.
* ``api``, ``objects``: the calls and objects of Kubernetes. ``https``: the connection to its API server.
"""
