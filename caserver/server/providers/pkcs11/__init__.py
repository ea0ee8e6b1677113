"""The provider ``pkcs11``: the CA key is in an HSM, and signs every leaf there.

It makes the same certificates as the built-in provider. A child process loads the vendor's module (``module.py``), so a
module that hangs or crashes cannot harm the server. ``process.py`` runs such children, and ``device.py`` makes keys of them.
"""
