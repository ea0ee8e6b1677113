"""The rules of health, without I/O. The servers apply them; a command does so only for a server of an older release.

* ``codes``: every finding, with its severity and its usual remedy; begin there. ``ready_codes``: its first part.
  ``faults``: how a part of a server reports one. ``quorum``: the remedies that depend on the majority.
  ``links``: why a server that runs is not connected.
* ``facts``: what the rules read. ``judgement``: turns it into one verdict.
  ``consequences``: the causes of findings. ``sightings``: ends the grace of a fault of unknown age.
* ``cluster``: the rules for servers, releases and cleanups.
  ``signing``: whether each server has tried to sign. ``shared_settings``: whether their settings agree.
* ``reported``: collects the faults of all servers. ``former_reported``: the same beside an older server.
  ``fault_checks``: makes a finding of each.
* ``chains``: whether services accept new leaves. ``holders``: who is behind or failing.
  ``lost_hosts``: agents that call as hosts which a restore has lost.
  ``holder_states``: the four states that people see.
  ``algorithms``: what is post-quantum. ``issuer``: whether the issuer URL leads to a server.

This wing may import ``pki``, ``common`` and ``errors``.
"""
