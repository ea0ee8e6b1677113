"""Listening sockets with limits, so that unauthenticated clients cannot exhaust a server.

Begin with ``listening``. ``open_connections`` chooses the connection that is closed when all places are taken.
"""
