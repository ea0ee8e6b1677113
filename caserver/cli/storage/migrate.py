"""``caserver migrate``: convert the data directory of release 8dec811."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import show
from caserver.cli.storage.recover import acl_settings, opened_disk, stopped_server, stored_keys
from caserver.errors import Corrupt
from caserver.server.imports.first_release.migration import KEPT, migrate


def run(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Convert the data directory of a stopped server of the first release."""
    config, directory = stopped_server(parsed, environ)
    try:
        keys = stored_keys(config)
        with opened_disk(directory) as disk:
            state = migrate(disk, keys, node=config.node_name, acl=acl_settings(parsed, config))
    except Corrupt as exc:
        raise CommandFailed(f"Nothing was migrated: {worded(exc)}") from exc
    except BlockingIOError as exc:
        raise CommandFailed(
            f"Nothing was migrated: a caserver process uses {directory}; stop all servers first"
        ) from exc
    except OSError as exc:
        raise CommandFailed(
            f"The migration did not finish: {worded(exc)}; correct that and run the command again"
        ) from exc
    if state is None:
        text = f"{directory} already has the format of this release; nothing was changed."
        show(parsed, {"Changed": False}, lambda _: text)
        return
    lines = [
        f"Migrated server {config.node_name}. Its former files had no MACs, so check that this is your CA:",
        f"  Trust domain: {state.trust_domain or 'none yet'}",
        *(f"  Root: {root.id}{' (active)' if root.active else ''}" for root in state.roots),
        f"  ACLs: {state.acl.mode or 'disabled'}; tokens: {len(state.acl.tokens)}; policies: {len(state.acl.policies)}",
        f"  Leaves: {state.ledger.leaf_count}",
        "Migrate every other server, then start all of them. They continue with the most recent state.",
        f"The former files are {directory}/*{KEPT}. They keep sealed keys that the CA erases later.",
        "Remove them when you no longer need the way back.",
    ]
    roots = [{"ID": root.id, "Active": root.active} for root in state.roots]
    show(parsed, {"Changed": True, "TrustDomain": state.trust_domain, "Roots": roots}, lambda _: "\n".join(lines))
