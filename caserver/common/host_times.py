"""The time after which servers and commands call a host silent."""

SILENT_AFTER = 3600  # seconds; a running agent sends a proof every half hour
