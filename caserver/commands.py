"""The table of all commands: the name of each, its released spelling, and the module of ``cli`` that implements it."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

_LISTING = ("list", "status")

TOKEN_FILES = ("CASERVER_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE")
TOKENS = ("CASERVER_HTTP_TOKEN", "CONSUL_HTTP_TOKEN")
FILES_FIRST = (*TOKEN_FILES, *TOKENS)  # as in Consul
# admin.env sets CONSUL_HTTP_TOKEN_FILE. A user who sets CASERVER_HTTP_TOKEN in that shell must not act as the manager.
CASERVER_FIRST = ("CASERVER_HTTP_TOKEN_FILE", "CASERVER_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN")


class System(Enum):
    """The operating systems on which a command works."""

    ANY = "any system"  # it calls servers and reads files; a flag that names a file to write still needs UNIX
    UNIX = "Linux or macOS"  # it relies on owners and modes of files, or on signals
    LINUX = "Linux"


class Row(NamedTuple):
    """One command."""

    name: str
    released: str  # equal to the name if the command was never renamed; empty if the command came with 0.4.0 or later
    module: str  # below ``caserver.cli``; its ``COMMANDS`` has a command with this name
    is_listing: bool = False  # the name is a noun that lists or shows, so it also takes `list` or `show`
    needs: System = System.ANY  # tests/e2e/other_systems_test.py tries each command
    frozen: str = ""  # below ``caserver.cli.released``; its ``COMMANDS`` come first for the released spelling

    def token_variables(self, spelling: str) -> tuple[str, ...]:
        """Return the variables that can supply the token of a spelling. The first one that is set counts."""
        return FILES_FIRST if spelling == self.released else CASERVER_FIRST


def _kept(module: str, *names: str, needs: System = System.ANY, frozen: str = "") -> list[Row]:
    return [Row(name, name, module, needs=needs, frozen=frozen) for name in names]


def _family(
    noun: str, released: str, module: str, verbs: str, needs: System = System.ANY, frozen: str = ""
) -> list[Row]:
    """Return commands whose last word has stayed. The noun alone lists or shows."""
    return [
        Row(
            noun if verb in _LISTING else f"{noun} {verb}",
            f"{released} {verb}",
            module,
            verb in _LISTING,
            needs,
            frozen,
        )
        for verb in verbs.split()
    ]


ROWS = (
    # Set up and run
    *_kept("setup.commands", "init", needs=System.UNIX),
    *_kept("setup.commands", "install", needs=System.LINUX),
    *_kept("setup.commands", "uninstall", needs=System.LINUX),
    Row("server", "agent", "programs.agent", needs=System.LINUX),
    *_kept("programs.agent", "validate", needs=System.UNIX),
    Row("apply", "", "apply.commands", needs=System.UNIX),
    Row("export", "", "apply.commands", needs=System.UNIX),
    *_kept("programs.agent", "keygen", "reload", "version"),
    *_kept("programs.workload", "workload", needs=System.LINUX),
    *_kept("programs.signer", "signer", needs=System.LINUX),
    *_kept("manual.help", "help"),
    *_kept("manual.completion", "completion"),
    # Look
    Row("status", "connect ca status", "ca.status", frozen="status"),
    Row("doctor", "connect ca doctor", "ca.doctor", frozen="doctor"),
    Row("ui", "", "page.ui", needs=System.UNIX),
    Row("forecast", "connect ca forecast", "ca.forecast"),
    Row("review", "operator review", "access.review", frozen="review"),
    *_kept("storage.commands", "audit verify", needs=System.UNIX),
    # Leaves and JWT-SVIDs
    Row("cert", "connect ca leaf", "ca.connect_ca", frozen="leaves"),
    Row("sign", "connect ca sign", "ca.connect_ca", frozen="leaves"),
    Row("jwt", "connect ca jwt", "ca.jwts"),
    *_family("jwt-issuer", "connect ca jwt-issuer", "ca.jwts", "status enable disable rotate"),
    # Roots and the settings of the CA
    Row("roots", "connect ca roots", "ca.connect_ca", is_listing=True),
    *_family(
        "roots",
        "connect ca",
        "ca.root_change",
        "csr install-chain renew-intermediate distrust withdraw",
        frozen="change",
    ),
    Row("rotate", "connect ca rotate", "ca.rotate", frozen="change"),
    Row("rotate undo", "connect ca undo", "ca.root_change", frozen="change"),
    Row("revoke", "connect ca revoke", "ca.revoke", frozen="revoke"),
    Row("config", "connect ca get-config", "ca.connect_ca", is_listing=True),
    Row("config set", "connect ca update", "ca.config_change", frozen="change"),
    Row("config replace", "connect ca set-config", "ca.config_change", frozen="change"),
    Row("config plan", "connect ca plan", "ca.config_change", frozen="change"),
    *_family("cleanups", "connect ca cleanup", "ca.cleanup", "list forget"),
    # Hosts, services and partners
    Row("invite", "acl join-token create", "access.invite", frozen="hosts"),
    *_family("hosts", "acl host", "access.hosts", "list update delete prune", frozen="hosts"),
    Row("hosts read", "", "access.hosts"),
    Row("holders", "", "ca.holder_commands", is_listing=True),
    Row("holders dismiss", "", "ca.holder_commands"),
    Row("barred", "", "access.bars", is_listing=True),
    Row("barred add", "", "access.bars"),
    Row("readmit", "", "access.bars"),
    Row("services", "connect ca leaves", "ca.service_list", is_listing=True, frozen="service_list"),
    Row("services grants", "connect ca service list", "ca.grants", is_listing=True),
    Row("services set", "connect ca service set", "ca.grants"),
    Row("services unset", "connect ca service delete", "ca.grants"),
    Row("services renew", "connect ca renew", "ca.grants"),
    *_family("services", "connect ca", "ca.services", "deny allow"),
    *_family("partners", "connect ca partner", "ca.partners", "list string add set remove export"),
    # Access
    *_kept("access.mode", "acl bootstrap", "acl enable", "acl disable", frozen="bootstrap"),
    *_family("tokens", "acl token", "access.tokens", "list create read update clone delete", frozen="tokens"),
    *_family("tokens", "acl token", "access.access_repair", "replace", needs=System.UNIX, frozen="tokens"),
    *_family("tokens", "acl token", "access.access_repair", "delete-logins"),
    *_family("policies", "acl policy", "access.policies", "list create read update delete", frozen="policies"),
    *_family(
        "auth-methods",
        "acl auth-method",
        "access.auth_methods",
        "list create read update delete",
        frozen="auth_methods",
    ),
    *_family(
        "binding-rules",
        "acl binding-rule",
        "access.auth_methods",
        "list create read update delete",
        frozen="auth_methods",
    ),
    *_kept("access.login", "login", needs=System.UNIX),
    *_kept("access.login", "logout"),
    # Servers and their data
    Row("backup", "snapshot save", "storage.snapshot", needs=System.UNIX, frozen="snapshot"),
    Row("backup inspect", "snapshot inspect", "storage.snapshot"),
    Row("restore", "snapshot restore", "storage.snapshot", frozen="snapshot"),
    Row("cluster", "operator raft list-peers", "cluster.operator", is_listing=True, frozen="raft"),
    Row("cluster add", "operator raft add-peer", "cluster.operator"),
    Row("cluster remove", "operator raft remove-peer", "cluster.operator"),
    Row("cluster transfer-leader", "operator raft transfer-leader", "cluster.operator", frozen="raft"),
    Row("cluster limits", "operator autopilot get-config", "cluster.operator", is_listing=True),
    Row("cluster https-ca", "operator keyring https-ca", "cluster.keyring"),
    Row("secret", "operator keyring status", "cluster.keyring", is_listing=True),
    *_family("secret", "operator keyring", "secret.commands", "change", needs=System.UNIX),
    *_family("secret", "operator keyring", "secret.commands", "set", needs=System.LINUX),
    Row("secret import", "", "secret.commands", needs=System.UNIX),
    Row("secret seal", "", "secret.commands", needs=System.UNIX),
    Row("secret unseal", "", "secret.commands", needs=System.UNIX),
    *_family("upgrade", "operator upgrade", "cluster.upgrade", "status finish"),
    *_family("recover", "operator recover", "storage.commands", "export import", needs=System.LINUX),
    Row("migrate", "operator migrate", "storage.commands", needs=System.LINUX),
    *_kept("cluster.nodes", "members", "info"),
)
# Released spelling -> name, for the commands that have both.
RENAMED: Mapping[str, str] = {row.released: row.name for row in ROWS if row.released not in ("", row.name)}
