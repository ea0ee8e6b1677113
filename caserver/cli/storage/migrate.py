"""``caserver migrate``: convert the data directory of release 8dec811."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, options
from caserver.cli.printers.output import format_flag, show
from caserver.cli.programs.agent import SOURCES
from caserver.cli.storage.recover import DATA_DIR, WITHOUT_ACLS, acl_settings, opened_disk, stopped_server, stored_keys
from caserver.errors import Corrupt


def _migrate(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.server.imports.first_release.migration import KEPT, migrate  # noqa: PLC0415 - loads the Raft engine

    config, directory = stopped_server(parsed, environ)
    try:
        keys = stored_keys(config)
        with opened_disk(directory) as disk:
            state = migrate(disk, keys, node=config.node_name, acl=acl_settings(parsed, config))
    except Corrupt as exc:
        raise CommandFailed(f"Nothing was migrated: {exc}") from exc
    except BlockingIOError as exc:
        raise CommandFailed(
            f"Nothing was migrated: a caserver process uses {directory}; stop all servers first"
        ) from exc
    except OSError as exc:
        raise CommandFailed(f"The migration did not finish: {exc}; correct that and run the command again") from exc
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


_NODE = Flag(
    "node",
    "Name of the server. The default is that of the configuration.",
    placeholder="name",
    key="node_name",
    kind=Kind.WORD,
)
COMMANDS = (
    Command(
        words="migrate",
        usage="-config-file=FILE",
        description="Convert a data directory of the first release to the present format. Stop all servers, run this command on each one, then start "
        "all of them. It keeps the former files, and can be repeated after an interruption.\n\n"
        "The former files are not authenticated, so the command trusts their content. Do not run it on a server that already ran a later "
        "release, unless you went back yourself. `caserver help releases` says where all steps are.",
        example="caserver migrate -config-dir=/etc/caserver/conf.d",
        flags=options(*SOURCES, DATA_DIR, _NODE, WITHOUT_ACLS, format_flag("text", "json")),
        run=_migrate,
    ),
)
