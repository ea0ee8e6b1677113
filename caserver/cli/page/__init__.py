"""``caserver ui``: the page on a local port.

* ``ui``: the flags. ``ui_session``: opens the browser or prints the link; begin there.
* ``ui_gateway``: protects the port, and forwards requests with the user's token.
  ``ui_verdict``: judges health for older servers.
"""
