"""CA providers: where the CA keys live and who signs leaves with them.

Each provider is one folder and one entry in ``registry``. ``ports`` defines what the authority expects of it; begin there.
"""
