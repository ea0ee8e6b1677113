"""The former paths of modules, and the former names in them.

Every former path imports. Only ``caserver.client`` and ``caserver.errors`` also promise each name and argument.
Nothing is loaded before a program asks for it. caserver itself uses only the present names.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType


def _moved(source: str, target: str, names: str) -> dict[str, str]:
    return {f"{source}{name}": f"{target}{name}" for name in names.split()}


_HOLDER_VIEWS = "evidence pods progress reasons receipt reissue reported risks"
_HOLDER_TABLES = "pod_table receipt_eviction report_table tallies"

# Former path -> present path, below ``caserver``. A row for a package covers its modules; the longest match counts.
# A module that has moved twice has two rows.
MODULES = {
    **_moved("", "server.", "acl api audit authority config internode node operations providers raft state ui"),
    "agent": "server.daemon",
    "consul_snapshot": "server.imports.consul",
    "legacy": "server.imports.first_release",
    "kubernetes": "host.signer",
    "kubernetes.signer": "host.signer_process",
    "host.signer.signer": "host.signer_process",
    "workload": "host.workload",
    **_moved("", "common.", "backoff environment net telemetry text"),
    **_moved("", "common.text.", "fields pem quoting text_files untrusted_json"),
    "moved": "common.text",
    **_moved("client.", "common.", "files join_string"),
    **_moved("config.", "common.settings.", "document log_settings ownership paths sources"),
    **_moved("internode.", "server.keys.", "file_keys https_ca keyring"),
    "internode.identity": "server.keys.node_identity",
    "acl.bootstrap_secret": "server.keys.bootstrap_secret",
    **_moved("state.", "server.state.stored.", "acl commands custody federation jwt_issuer login model results value"),
    **_moved("state.", "server.state.machine.", "acl_apply apply codec collector device_keys federation_apply"),
    **_moved("state.", "server.state.machine.", "given_roots grants_apply jwt_apply ledger removals request_ids"),
    **_moved("state.", "server.state.machine.", "restore_apply revocation sealing trust_apply"),
    "state.machine": "server.state.machine.state_machine",
    **_moved("state.", "server.state.settings.", "config_reader configuration provider_settings"),
    "state.grants": "server.state.views.leaf_contents",
    "state.settings": "server.state.settings.comparison",
    **_moved("state.", "server.state.views.", "contacts decisions denial held_keys hosts"),
    **_moved("state.", "server.state.views.", "key_change levels lifecycle lineage links live_services partner_views"),
    "state.restore_report": "server.state.views.restore_report",
    **_moved("state.", "server.holders.", _HOLDER_VIEWS),
    **_moved("server.state.views.", "server.holders.", _HOLDER_VIEWS),
    **_moved("node.", "server.holders.", _HOLDER_TABLES),
    **_moved("server.node.", "server.holders.", _HOLDER_TABLES),
    "client.algorithm_health": "health.algorithms",
    "client.ca_health": "health.cluster",
    "client.holder_health": "health.holders",
    "state.holders": "server.holders.census",
    "server.state.views.holders": "server.holders.census",
    "server.acl.machines.clouds": "server.acl.issuers.table",
    "server.state.settings": "server.ca_settings",
    "server.state.log": "server.replication.log",
    **_moved("server.state.views.", "server.replication.", "key_change levels"),
    **_moved("cli.", "cli.frame.", "flags garbage names verbs waiting"),
    "cli.causes": "cli.wording.causes",
    "cli.style": "cli.wording.printer",
    **_moved("cli.", "cli.printers.", "colour lists output progress results streams"),
    **_moved("cli.", "cli.calls.", "failover spiffe_ids"),
    "cli.api": "cli.released.former_api",
    **_moved("cli.", "cli.manual.", "completion help overview"),
    **_moved("cli.", "cli.files.", "init_texts out_files places seal_flags secret_files"),
    **_moved("cli.", "cli.programs.", "agent consul_flags signer workload"),
    **_moved("cli.", "cli.setup.", "init init_kubernetes init_report install install_hsm install_machine"),
    **_moved("cli.", "cli.setup.", "install_proxy install_wait installed machine seal_unit uninstall"),
    **_moved("cli.", "cli.access.", "access_repair acl bars hosts login management policies review review_rows"),
    **_moved("cli.", "cli.access.", "token_files tokens"),
    **_moved("cli.", "cli.cluster.", "nodes operator upgrade"),
    **_moved("cli.", "cli.secret.", "secret_change secret_seal"),
    **_moved("cli.", "cli.storage.", "audit migrate recover snapshot"),
    **_moved("cli.", "cli.page.", "ui ui_gateway ui_session"),
    **_moved("cli.", "cli.ca.", "first_root"),
}

_CLI = "cli.released.former_names."
_LEVELS = "server.state.stored.level_numbers."
_IDENTITY = "server.holders.identity."
_OF_CENSUS = {**_moved("", _IDENTITY, "holder_of"), "DeletedCallers": "server.holders.deleted.DeletedCallers"}
_SEALED = "server.state.stored.sealed."

# Former path -> former name in that module -> present path and name.
NAMES = {
    "acl.gate": _moved("", _SEALED, "HMAC_KEY_PURPOSE"),
    "cli.api": _moved("", "cli.calls.api.", "API_FLAGS CallFailed api_flags client_settings"),
    "cli.failover": _moved("", _CLI, "NO_LEADER"),
    "cli.ca.change": {"COMMANDS": "cli.released.change.COMMANDS", "patiently": "cli.calls.retries.patiently"},
    "cli.ca.connect_ca": _moved("", _CLI, "CONFIGURATION"),
    "cli.ca.holders": {
        **_moved("", _CLI, "NEW_LEAVES Report counts listed"),
        **_moved("", "common.holder_times.", "SETTLE"),
        **_moved("", "cli.calls.retries.", "OUTAGE_MAX persistently"),
        **_moved("", "cli.ca.holder_wait.", "STALLED_AFTER Wait"),
        **_moved("", "cli.ca.holder_narrator.", "awaited"),
        **_moved("", "cli.ca.plan_texts.", "with_short_ids"),
    },
    "api.serving.routing": {"Endpoint": "server.api.serving.routing.PathRoutes"},
    "authority.access.acl_writes": _moved("", "server.authority.writes.", "ROUNDS"),
    "authority.ca_keys": _moved("", _SEALED, "root_key_purpose"),
    "authority.federation.offers": {
        "Taken": "server.authority.federation.offers.FetchResult",
        "taken": "server.authority.federation.offers.read_offer",
    },
    "authority.initialization": _moved("", "server.keys.token_key.", "HMAC_KEY_BYTES"),
    "authority.rotation.former_roots": _moved("", "server.authority.rotation.cross_signers.", "leaving"),
    "authority.upkeep.resealing": _moved("", "server.state.machine.sealing.", "purpose_of"),
    "cli": {
        **_moved("", "cli.dispatch.", "EXIT_FAILED EXIT_INTERRUPTED EXIT_NO_COMMAND"),
        **_moved("", "cli.frame.flags.", "Command CommandFailed UsageError"),
        "GROUPS": "cli.manual.overview.GROUPS",
        "VERBS": "cli.frame.verbs.VERBS",
    },
    "cli.agent": {
        **_moved("", "cli.programs.server_config.", "load load_to_run"),
        **_moved("", "cli.programs.server_flags.", "SOURCES"),
    },
    "cli.seal_flags": _moved("", "cli.files.seal_commands.", "command_in sealing_of settings_text"),
    **dict.fromkeys(("cli.init", "cli.install", "cli.uninstall"), _moved("", "cli.setup.commands.", "COMMANDS")),
    **dict.fromkeys(("cli.secret_change", "cli.secret_seal"), _moved("", "cli.secret.commands.", "COMMANDS")),
    **dict.fromkeys(("cli.audit", "cli.migrate"), _moved("", "cli.storage.commands.", "COMMANDS")),
    "cli.recover": _moved("", "cli.storage.commands.", "COMMANDS DATA_DIR WITHOUT_ACLS"),
    "cli.acl": {
        **_moved("", _CLI, "Document go_time token_text"),
        **_moved("", "cli.access.mode.", "COMMANDS"),
        **_moved("", "cli.access.new_secrets.", "OUT undelivered"),
        **_moved("", "cli.access.texts.", "metadata"),
    },
    "cli.login": _moved("", "cli.access.texts.", "labelled"),
    "cli.management": {
        "ANONYMOUS": "server.state.stored.acl.ANONYMOUS_ID",
        "BUILTIN_POLICY": "server.state.stored.acl.MANAGEMENT_ID",
        "HOST_METHOD": "server.state.stored.login.HOST_METHOD",
    },
    "cli.operator": {
        **_moved("", "cli.cluster.keyring.", "hosts_text older_roots_text save_https_ca"),
        "following": "cli.released.former_api.following",
    },
    "cli.ca.revoke": {
        **_moved("", _CLI, "Report"),
        "OUTAGE_MAX": "cli.calls.retries.OUTAGE_MAX",
        "STALLED_AFTER": "cli.ca.holder_wait.STALLED_AFTER",
        "Send": "cli.ca.revoke_calls.Send",
    },
    "client.holder_health": {"AGENT_PAUSE": "common.holder_times.PAUSE"},
    "cli.ca.status": _moved("", "cli.released.status.", "status_text watch"),
    "cli.output": {"emit": "cli.printers.output.say"},
    "client.join_string": _moved("", "client.join_file.", "read_join"),
    "client.model.answer": {"Shown": "client.model.answer.RootsAnswer", "read_shown": "client.model.answer.read_roots"},
    "environment": {
        **_moved("", "common.awaiting.", "first shielded wait_at_most within"),
        **_moved("", "common.key_types.", "CURVES PrivateKey"),
        **_moved("", "common.workers.", "DetachedWorkers ThreadWorkers"),
    },
    "internode.releases": _moved("", _LEVELS, "FIRST_LEVEL HIGHEST_LEVEL"),
    "kubernetes.part": {"Means": "host.signer.part.Dependencies"},
    "kubernetes.settings": {"Endpoint": "host.signer.settings.APIServer"},
    "node.snapshots": {
        **_moved("", "server.keys.sealed_values.", "SEAL_PURPOSE"),
        **_moved("", "server.node.snapshot_checks.", "verified"),
        **_moved("", "server.node.snapshot_state.", "decoded"),
    },
    "pki.certificates": _moved("", "pki.serials.", "SERIAL_BYTES serial_from"),
    "pki.host_proof": _moved("", "common.former_sentences.errors.", "wanted_time"),
    "pki.leaf_der": {"Issuer": "pki.leaf_der.LeafSigner"},
    "pki.proof": {"Endpoint": "pki.proof.Credentials"},
    "providers.vault.endpoint": {"Endpoint": "server.providers.vault.endpoint.VaultServer"},
    "providers.vault.pki_engine": {"Issuer": "server.providers.vault.pki_engine.VaultIssuer"},
    "raft.storage.data_dir": _moved("", "server.raft.storage.file_names.", "DATA_FILES FIRST_STATE"),
    "server.api.handlers.holders": {"NAMED": "server.holders.findings.NAMED_MAX"},
    "server.authority.machines.presence": _moved("", "server.state.machine.host_ends.", "KEPT_MIN"),
    "server.authority.rotation.revocation": _moved("", "server.holders.findings.", "NAMED_MAX"),
    "server.node.frames": _moved("", "common.former_sentences.errors.", "is_unreadable"),
    "server.node.leaf_cache": _moved("", "server.node.leaf_entries.", "LAST_TENTH"),
    "server.state.views.lifecycle": _moved(
        "", "server.replication.selectors.", "applied_index roots_index epoch links urgent_facts status_facts leader_of"
    ),
    "state.commands": _moved("", "server.state.stored.results.", "Applied Reason Refused Result"),
    "state.configuration": _moved("", _SEALED, "secret_purpose"),
    "state.federation": _moved("", _LEVELS, "FEDERATION_LEVEL"),
    "state.grants": _moved("", "server.state.machine.claims.", "NO_GRANTS"),
    **dict.fromkeys(("state.holders", "server.state.views.holders"), _OF_CENSUS),
    **dict.fromkeys(
        ("state.receipt", "server.state.views.receipt"), _moved("", _IDENTITY, "ledger_name read_ledger_name")
    ),
    "state.hosts": {
        **_moved("", _LEVELS, "NAMES_LEVEL"),
        **_moved("", "server.state.machine.join_groups.", "member_of open_join_tokens same_group"),
    },
    "state.jwt_issuer": _moved("", _LEVELS, "JWT_LEVEL"),
    "state.ledger": _moved("", _LEVELS, "HOLDERS_LEVEL"),
    "state.lifecycle": _moved("", "server.state.machine.expiry.", "unexpired"),
    "state.pods": _moved("", "common.pod_times.", "LIFETIME_MIN renewal_time"),
    "state.restore_apply": _moved("", "server.state.machine.restore_rules.", "CLEANUP_AFTER"),
    "state.sealing": _moved("", _SEALED, "PENDING_KEY_PURPOSE"),
    "state.trust_apply": {
        **_moved("", "server.state.machine.pending_key.", "pending_after"),
        **_moved("", "server.state.machine.theft.", "distrusted"),
    },
    "workload.access": _moved("", "host.workload.log_setup.", "Logged configure_logs"),
    "workload.bundle_endpoint": {"Endpoint": "host.workload.bundle_endpoint.BundleListener"},
}


def present_path(former: str) -> str:
    """Return the present path of a module below ``caserver``; its own path if it has not moved."""
    package = former
    while package and package not in MODULES:
        package = package.rpartition(".")[0]
    return present_path(MODULES[package] + former.removeprefix(package)) if package else former


def keep_names(module: str) -> None:
    """Let a loaded module answer to the names that it had. A module that has not moved calls this with ``__name__``."""
    present = present_path(module.removeprefix("caserver."))

    def find(name: str) -> object:
        for former, names in NAMES.items():
            if name in names and present_path(former) == present:
                path, _, present_name = names[name].rpartition(".")
                return getattr(import_module(f"caserver.{path}"), present_name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    vars(sys.modules[f"caserver.{present}"])["__getattr__"] = find


class FormerPaths:
    """The last finder in ``sys.meta_path``. Python asks it only for modules that have no file."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to load a former path; None for any other module."""
        top, _, former = name.partition(".")
        if top != "caserver" or present_path(former) == former:
            return None
        from importlib.util import find_spec  # noqa: PLC0415 - loads slowly, and only former programs need it

        present = find_spec(f"caserver.{present_path(former)}")
        if present is None:
            return None
        if present.submodule_search_locations is not None:
            # An empty package. With the path of the present one, Python would load each module a second time.
            return ModuleSpec(name, None, is_package=True)
        return ModuleSpec(name, _Alias(present), origin=present.origin)  # type: ignore[arg-type]  # importlib.abc loads slowly


class _Alias:
    """Loads the present module in place of the former one, so that both paths give the same object."""

    def __init__(self, present: ModuleSpec) -> None:
        self._present = present

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Replace the empty ``module`` that Python has made. The import then returns the entry in ``sys.modules``."""
        former = module.__name__
        sys.modules[former] = import_module(self._present.name)
        if former.removeprefix("caserver.") in NAMES:
            keep_names(former)

    def get_code(self, _name: str) -> CodeType:
        """Serve ``python -m``. A server that runs during an upgrade starts its child processes by their former paths."""
        code: CodeType = self._present.loader.get_code(self._present.name)  # type: ignore[union-attr]
        return code
