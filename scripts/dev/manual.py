"""Write the tables of the manual and the types of answers, from their declarations in the code.

A page asks for a table with two comments, each on a line of its own. Everything between them is replaced:

    <!-- scripts/manual writes this table: NAME -->
    <!-- end of the table -->
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from caserver.common.telemetry.metrics import METRICS, Metric
from caserver.common.text.fields import format_go_duration
from caserver.common.text.setting import Setting
from caserver.errors import ErrorCode
from caserver.health.codes import CODES, usual_remedy
from caserver.health.ready_codes import Code
from caserver.host.signer import settings as signer
from caserver.host.workload import known_keys as workload
from caserver.server.api.routes.table import ROUTES
from caserver.server.ca_settings.config_reader import SHARED_SETTINGS
from caserver.server.config import known_keys as server
from caserver.server.config.comparisons import COMPARISONS, Comparison
from caserver.server.providers import known_keys as providers
from caserver.server.providers.vault.settings import AUTH_KINDS, AuthKind, Holds
from scripts.dev import answer_types

DOCS = Path(__file__).resolve().parents[2] / "caserver" / "docs"
PLACE = re.compile(
    r"^(?P<begin><!-- scripts/manual writes this table: (?P<name>.+?) -->\n)(?:\|.*\n)*(?P<end><!-- end of the table -->)$",
    re.MULTILINE,
)


def tables() -> dict[str, str]:
    """Return each table as Markdown, by its name."""
    of_workload = [each for each in METRICS if each.name.startswith("caserver.workload.")]
    of_signer = [each for each in METRICS if each.name.startswith("caserver.signer.")]
    return {
        "cluster settings": _settings(server.CLUSTER_SETTINGS),
        "HTTP settings": _settings(server.HTTP_SETTINGS),
        "CA settings": _settings(server.CA_SETTINGS),
        "shared settings": _table(("Setting", "If servers differ"), map(_shared, COMPARISONS.items())),
        "workload agent settings": _settings(workload.AGENT_SETTINGS),
        "workload block settings": _settings(workload.SERVICE_SETTINGS),
        "signer settings": _settings(signer.SETTINGS),
        "settings of all providers": _settings(SHARED_SETTINGS),
        "built-in provider settings": _settings(providers.BUILTIN_SETTINGS),
        "PKCS#11 settings": _settings(providers.PKCS11_SETTINGS),
        "Vault settings": _settings(providers.VAULT_SETTINGS),
        "Vault logins": _table(("Type", "Parameters", "Required"), (_login(*each) for each in AUTH_KINDS.items())),
        "routes": _routes(),
        "error codes": _error_codes(),
        "server metrics": _metrics(each for each in METRICS if each not in (*of_workload, *of_signer)),
        "workload agent metrics": _metrics(of_workload),
        "signer metrics": _metrics(of_signer),
        "codes": _codes(),
    }


def outdated() -> dict[Path, str]:
    """Return the new text of each page whose tables differ from the declarations."""
    current, found = tables(), {}
    for page in sorted(DOCS.rglob("*.md")):
        text = page.read_text()
        if unknown := [each["name"] for each in PLACE.finditer(text) if each["name"] not in current]:
            raise SystemExit(f'{page}: there is no table "{unknown[0]}"; use one of: {", ".join(current)}')
        written = PLACE.sub(lambda place: place["begin"] + current[place["name"]] + place["end"], text)
        if written != text:
            found[page] = written
    return found


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *lines = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |\n" for row in (heads, *rows))
    return head + "|---" * len(heads) + "|\n" + "".join(lines)


def _settings(settings: Iterable[Setting]) -> str:
    rows = ((f"`{each.key}`", shown_default(each), each.meaning) for each in settings)
    return _table(("Setting", "Default", "Meaning"), rows)


def _shared(row: tuple[str, Comparison]) -> tuple[str, str]:
    key, comparison = row
    return f"`{key}`", f"{comparison.harm[0].upper()}{comparison.harm[1:]}."


def shown_default(setting: Setting) -> str:
    """Return the default of a setting as a user would write it, or in words."""
    match setting.default:
        case None:
            return setting.otherwise or "none"
        case bool(flag):
            return f"`{str(flag).lower()}`"
        case float(seconds):
            return "`" + re.sub(r"(?<=[hm])(0m)?0s$", "", format_go_duration(seconds)) + "`"
        case value:
            return f"`{value}`"


def _login(name: str, kind: AuthKind) -> tuple[str, ...]:
    params = (f"`{key}`" + " (the name of a file)" * (holds is Holds.FILE) for key, holds in kind.params.items())
    required = (" or ".join(f"`{key}`" for key in group) for group in kind.needs)
    return f"`{name}`", ", ".join(params), "; ".join(required) or "none"


def _routes() -> str:
    rows = (
        (
            f"`{each.method} {each.template}`",
            f"`{each.permission}`" if each.permission else "none",
            each.summary.replace("``", "`"),
        )
        for each in ROUTES
    )
    return _table(("Request", "Permission", "Purpose"), rows)


def _error_codes() -> str:
    rows = ((f"`{code}`", ", ".join(f"`{name}`" for name in code.required), code.meaning) for code in ErrorCode)
    return _table(("Code", "Values", "Meaning"), rows)


def _metrics(metrics: Iterable[Metric]) -> str:
    rows = (
        (f"`{each.prometheus_name}`", ", ".join(f"`{label}`" for label in each.labels), each.meaning)
        for each in metrics
    )
    return _table(("Metric", "Labels", "Meaning"), rows)


def _codes() -> str:
    rows = ((f"`{name}`", _severity(code), code.meaning, str(usual_remedy(name))) for name, code in CODES.items())
    return _table(("Code", "Severity", "Problem", "Usual remedy"), rows)


def _severity(code: Code) -> str:
    return f"{code.severity} after {code.grace:g} s" if code.grace else code.severity


def main() -> None:
    """Write the outdated pages and types, and print their names."""
    argparse.ArgumentParser(prog="scripts/manual", description=(__doc__ or "").partition("\n")[0]).parse_args()
    for path, text in (answer_types.outdated() | outdated()).items():
        if text is None:
            path.unlink()
            print(f"removed {path.relative_to(answer_types.ROOT)}")
        else:
            path.write_text(text)
            print(f"wrote {path.relative_to(answer_types.ROOT)}")


if __name__ == "__main__":
    main()
