"""Reads the text that people write, and quotes it safely.

* ``values``: the accepted spellings of each kind of value.
  ``fields``: reads a mapping, collects its faults, and hides secrets. ``setting``: the declaration of one setting.
* ``text_files``: encodings and line ends. ``untrusted_json``: strict JSON, within limits.
* ``forms``: certificates as PEM, DER, PKCS#7 or bundle. ``pem``: finds PEM blocks.
  ``given_jwt``: finds a JWT in a platform's output.
* ``placeholders``: finds what a template has left unfilled.
* ``checked_word``: the checksum of join strings and partner strings. ``times``: formats times.
* ``quoting``: escapes the text of users. ``complaints``: removes secrets from a command's standard error.
"""
