"""The rules of health, without I/O. The servers apply them; a command does so only for a server of an older release.

``codes`` declares every finding. ``facts`` lists what the rules read, and ``judgement`` turns it into one verdict, with the rules
in ``cluster``, ``trials``, ``chains``, ``holders`` and ``algorithms``. This wing may import ``pki``, ``common`` and ``errors``.
"""
