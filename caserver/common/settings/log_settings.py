"""The log level, in Consul's spellings."""

from __future__ import annotations

from caserver.common.text.fields import Fields

LOG_LEVELS = {"TRACE": "trace", "DEBUG": "debug", "INFO": "info", "WARN": "warn", "ERR": "error", "ERROR": "error"}


def read_log_level(top: Fields) -> str:
    """Return trace, debug, info, warn or error; info if ``log_level`` is missing or wrong."""
    text = top.text("log_level") or "INFO"
    if text.upper() not in LOG_LEVELS:
        top.fault("log_level", f'"{text}" is not a log level', "use trace, debug, info, warn or error")
    return LOG_LEVELS.get(text.upper(), "info")
