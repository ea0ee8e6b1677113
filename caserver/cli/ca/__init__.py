"""The commands about the CA: its health, roots, leaves, services and partners.

Begin with the file of a command, such as ``rotate``. The rules of health are in ``caserver.health``.

* ``status``: whether anything is wrong. ``verdict``: its requests. ``status_screen``: its layout.
  ``next_step``: its last line. ``status_watch``: ``-watch``.
* ``doctor``: checks the whole CA. ``doctor_printer``: its lines. ``doctor_subjects``: ``-tls``, ``-cert`` and ``-csr``.
  ``doctor_partner``: the leaf of a partner. ``doctor_trial``: ``-trial``. ``doctor_reloads``: the wait for a planned reload.
  ``first_election``, ``outcome``: its waits for a new cluster and for pending faults.
* ``checkup``: gets the verdict for these two commands, and checks this machine's clock.
  ``notices``: the requests about health.
  ``older_facts``: collects the facts from an older server.
  ``first_root``: explains a refusal by a cluster that has no root yet.
* ``rotate``: replaces the root. ``follow``: ``-wait``. ``consent``: the flags that override a trial of ML-DSA.
* ``config_change``: sets and plans settings.
  ``root_change``: csr, install-chain, renew-intermediate, distrust, withdraw and undo.
  ``change``: the request and exit code of a change. ``plan_texts``: prints its plan or result.
* ``revoke``: ends stolen leaves. ``revoke_request``: its flags. ``revoke_calls``: its requests.
  ``revoke_watch``: watches the leader. ``revoke_steps``: drives the steps below cluster level 5.
  ``revoke_narrator``: its output while it runs. ``revoke_texts``: its plan and result.
  ``revoke_notes``: reads steps and warnings by their codes.
* ``holder_commands``: lists and dismisses holders. ``holders``: reads their progress from an answer.
  ``holder_texts``: their tables. ``holder_wait``: when a wait has stalled. ``holder_narrator``: the output of a wait.
  ``told``: the lines that a wait has printed, which its result leaves out.
  ``blockers``: who blocks, and which flag gets past. ``command_lines``: the commands that advice offers for copying.
* ``connect_ca``: ``config``, ``roots``, ``cert`` and ``sign``. ``leaf_output``: writes a leaf and its key to files.
* ``service_list``: lists the services with leaves. ``services``: denies and allows one.
  ``grants``: sets its names and lifetime.
* ``partners``: federation. ``partner_self``: our partner string.
  ``partner_sources``: a partner's addresses and fingerprints.
* ``jwts``: ``jwt`` and ``jwt-issuer``. ``forecast``: what expires. ``cleanup``: the leftovers at former providers.
"""
