"""The signer: a client of the servers that gives the pods of a Kubernetes cluster their leaves and roots.

Begin with ``pod_certificates``, or with ``tls_secrets/``. ``host.signer_process`` runs both.

* ``part``: one loop, with its latest problem. ``settings``: reads the files of the signer.
* ``tls_secrets/``: keeps Secrets, and checks their pods. ``secret_blocks``: their settings.
* ``pod_certificates``: the loops for pod certificates, which follow.
* ``watch``: follows the requests of kubelets. ``answers``: has them signed, or keeps them open.
  ``orders``: checks or denies one.
* ``rules``: maps a namespace and service account to a service. ``holders``: tells the servers which pods are gone.
* ``roots``: writes the ClusterTrustBundle. ``published``: which roots it keeps there.
* ``api``, ``objects``: the calls and objects of Kubernetes. ``list_watch``: lists and watches them.
  ``https``: the connection to its API server.
"""
