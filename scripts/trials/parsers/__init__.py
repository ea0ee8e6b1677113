"""Fuzz targets for the parsers that we wrote ourselves.

Each target has ``check(data)``, which raises for a finding, ``seeds()``, and ``WORDS`` for the fuzzer to insert.
Only ``engine`` needs atheris.
"""

TARGETS = {
    "http": "http_front",
    "hcl": "hcl",
    "selector": "selector",
    "archive": "archive",
    "consul": "consul",
}  # name -> module
