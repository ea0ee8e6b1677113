"""The settings of the log. The levels have Consul's spellings."""

from __future__ import annotations

from caserver.common.text.fields import Fields
from caserver.common.text.setting import Setting

LOG_LEVELS = {"TRACE": "trace", "DEBUG": "debug", "INFO": "info", "WARN": "warn", "ERR": "error", "ERROR": "error"}
_DEFAULT_LEVEL = "INFO"
LOG_SETTINGS = (
    Setting(
        "log_level", "How much the log shows: `TRACE`, `DEBUG`, `INFO`, `WARN` or `ERROR`.", default=_DEFAULT_LEVEL
    ),
    Setting("log_json", "Writes each line of the log as a JSON object.", default=False),
)


def read_log_level(top: Fields) -> str:
    """Return trace, debug, info, warn or error; info if ``log_level`` is missing or wrong."""
    text = top.text("log_level") or _DEFAULT_LEVEL
    if text.upper() not in LOG_LEVELS:
        top.fault("log_level", f'"{text}" is not a log level', "use trace, debug, info, warn or error")
    return LOG_LEVELS.get(text.upper(), "info")
