"""Listening sockets with limits, so that unauthenticated clients cannot exhaust a server.

Begin with ``listening``.

* ``listening``: the limits of a listener. ``open_connections``: which connection is closed when all places are taken.
* ``acceptor``: the accept loop. ``descriptors``: shares the limit of open files.
  ``throttle``: limits repeated log lines.
* ``slow_readers``: bounds the memory of unsent answers. ``tls_memory``: that of idle TLS connections.
* ``unix_socket``: owner and mode of a socket. ``web_server``: aiohttp behind a listener.
  ``service_manager``: notifies systemd.
* ``proxy``: reads ``HTTPS_PROXY`` and ``NO_PROXY``. ``host_port``: writes an address. ``ip_addresses``: recognizes one.
  ``tls_errors``: the names of failed handshakes. ``dead_links``: tells a cut connection from a slow peer.
* ``error_headers``: carry the code and values of an error. ``signs_of_life``: the interim answers of a long query.
* ``shared_port``: whether several processes listen at a port.
"""
