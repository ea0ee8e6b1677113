"""Code that more than one program needs: text, settings files, sockets, telemetry and the clock.

``join_string``, ``holder_times`` and ``pod_times`` are agreements between servers and hosts. Nothing here decides trust.

This wing may import only ``errors``.
"""
