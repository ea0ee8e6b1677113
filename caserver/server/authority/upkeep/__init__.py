"""The leader's work without a request: renewals, cleanups, health checks and the forecast.

Begin with ``maintenance``.

* ``maintenance``: the loop that renews the intermediate, prunes roots and completes interrupted changes.
* ``forecast``: what expires when, and who must act. ``validity``: reports a root or intermediate that is not valid now.
* ``cleanups``: removes leftovers at a former provider. ``needed_keys``: keeps a key in an HSM while a backup needs it.
* ``provider_health``: watches the provider in use. ``signing_trials``: tests on each server whether it could sign.
* ``resealing``: seals the stored secrets with a new cluster secret.
  ``holder_facts``: stores failures and returns of holders.
"""
