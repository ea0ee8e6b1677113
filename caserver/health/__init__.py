"""The rules of health, without I/O. The servers apply them; a command does so only for a server of an older release.

* ``codes``: every finding, with its severity and remedy; begin there.
* ``facts``: what the rules read. ``judgement``: turns it into one verdict.
  ``sightings``: ends the grace of a fault of unknown age.
* ``cluster``: the rules for servers, releases and cleanups.
  ``trials``: for each server's own problems, and whether it can sign.
* ``chains``: whether services accept new leaves. ``holders``: who is behind or failing.
  ``algorithms``: what is post-quantum. ``issuer``: whether the issuer URL leads to a server.

This wing may import ``pki``, ``common`` and ``errors``.
"""
