"""Types of the JSON bodies of the HTTP API. ``scripts/manual`` writes the other files here; do not edit them.

Each file has the documents of the server's modules of the same name. Import them only under ``TYPE_CHECKING``, so that
they cost a command no time. They describe this release: read a member that an older server lacks with ``get``.
"""
