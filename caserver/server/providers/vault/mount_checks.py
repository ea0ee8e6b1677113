"""Check the mounts at both paths before anything is written, so that a dry run finds what the real change would."""

from __future__ import annotations

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Fault, short_duration
from caserver.server.providers.vault.permissions import Permission
from caserver.server.providers.vault.pki_engine import DEFAULT_MAX_TTL, Mount, PKIEngine, Presence

_OTHER_PATH = "set the path of a PKI engine, or a free path"
_NAMESPACE_KEYS = {"RootPKIPath": "RootPKINamespace", "IntermediatePKIPath": "IntermediatePKINamespace"}


async def path_faults(key: str, engine: PKIEngine, mount: Mount, *, beside: PKIEngine) -> list[Fault]:
    """Return why the path of the setting ``key`` neither has a PKI engine nor can get one; ``beside`` is our other engine."""
    if mount.is_pki:
        return []
    if mount.presence is Presence.FREE:
        return await _namespace_faults(key, engine) or await _overlap_faults(key, engine, beside)
    if mount.presence is Presence.HIDDEN:
        wanted = Permission(engine.namespace, f"sys/mounts/{engine.path}", ("read", "update", "delete"))
        return [
            Fault(key, mount.problem, f"mount a PKI engine there, or allow caserver to do it: {wanted.policy_line}")
        ]
    return [Fault(key, mount.problem, _OTHER_PATH)]


async def check_lifetime(engine: PKIEngine, mount: Mount, root_ttl: int) -> tuple[list[Fault], tuple[Note, ...]]:
    """Return faults and warnings for an empty engine in which Vault would shorten the new root, and still report success.

    A limit above Vault's default is an operator's choice, so it causes only a warning. No limit applies to intermediates
    and leaves, because their requests contain the date of the expiry.
    """
    limit = await engine.max_ttl(mount)
    if not limit or root_ttl <= limit:
        return [], ()
    cause = f"has the max_lease_ttl {short_duration(limit)}"
    wanted = short_duration(root_ttl)
    namespace = f"-namespace={engine.namespace} " if engine.namespace else ""
    problem = f"{engine.path} {cause}, so a new root ends then, although RootCertTTL is {wanted}"
    if limit > DEFAULT_MAX_TTL:
        return [], (Note(NoteCode.VAULT_SHORTENS_ROOT, problem, path=engine.path, seconds=limit),)
    remedy = f"run `vault secrets tune {namespace}-max-lease-ttl={wanted} {engine.path}`, or set a shorter RootCertTTL"
    return [Fault("RootPKIPath", problem, remedy)], ()


async def _namespace_faults(key: str, engine: PKIEngine) -> list[Fault]:
    """Vault finds an engine through a path that begins with a namespace, but mounts none there."""
    inner = await engine.leading_namespace()
    if not inner:
        return []
    namespace = f"{engine.namespace}/{inner}".strip("/")
    remedy = f'set {_NAMESPACE_KEYS[key]} to "{namespace}" and {key} to'
    if inner == engine.path:
        return [Fault(key, f"{engine.path} is a namespace", f"{remedy} a path in it, or set another path")]
    rest = engine.path.removeprefix(f"{inner}/")
    problem = f"{engine.path} cannot be mounted, because {inner} is a namespace"
    return [Fault(key, problem, f'{remedy} "{rest}"')]


async def _overlap_faults(key: str, engine: PKIEngine, beside: PKIEngine) -> list[Fault]:
    planned = [beside.path] if beside.namespace == engine.namespace else []
    below = [path for path in (*planned, *await engine.visible_mounts()) if path.startswith(f"{engine.path}/")]
    if not below:
        return []
    return [Fault(key, f"{engine.path} cannot be mounted, because the engine {below[0]} is below it", _OTHER_PATH)]
