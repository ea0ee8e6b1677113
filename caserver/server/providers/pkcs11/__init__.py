"""The provider ``pkcs11``: the CA key is in an HSM, and signs every leaf there.

It makes the same certificates as the built-in provider. A child process loads the vendor's module, so a module that
hangs or crashes cannot harm the server.

* ``provider``: creates roots and signs; begin there. ``factory``: reads its configuration.
  ``device``: the keys of a token.
* ``module``: the child, with all calls of PKCS#11. ``jobs``: its messages.
  ``output``: the error text that a module prints.
* ``process``: starts children, and kills one that hangs. ``timeouts``: how long a job may take.
* ``pin``: reads the PIN, and remembers a wrong one. ``labels``: names the key of a dry run.
"""
