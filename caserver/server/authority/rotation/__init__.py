"""Every change of root, intermediate or settings: plan, announce, prepare, prove, activate.

Begin with ``rotation``, or with ``revocation``.

* ``rotation``: runs the steps of a change. ``intent``: reads what the request asks for.
* ``plan``: chooses between new settings, a renewal and a new root.
  ``plan_texts``: the steps and effects that a dry run shows.
* ``bridge``: whether the old root cross-signs. ``root_change``: warns of proxies that would be left behind.
* ``weak_keys``: warns of keys that programs at security level 3 of OpenSSL refuse.
* ``path_limits``: finds limits of old roots, such as a path length, that the new chain would break.
* ``preparation``: has the provider create and cross-sign the root. ``chain_proof``: tests the chains with handshakes.
* ``provider_advice``: what to do after a provider has failed during a change.
* ``signing_request``: the CSR for an external CA. ``former_roots``: undo, distrust and withdraw.
* ``barred_roots``: keeps distrusted and withdrawn keys away.
  ``returning_root``: when a withdrawn external root may return.
* ``revocation``: takes the steps after a theft. ``revocation_plan``: what was stolen, and which roots go.
* ``cross_signers``: which further roots must go with a root.
  ``repetitions``: tells a repeated ``revoke`` from a new theft.
* ``revocation_progress``: whether to wait or take the next step.
  ``revocation_reports``: its timers, and what operators see.
* ``revocation_time``: estimates the duration. ``dismissals``: stops the wait for holders that are gone.
"""
