"""``caserver backup inspect``: describe a backup of caserver, or a snapshot of Consul."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.output import complain, table
from caserver.cli.printers.results import show_data
from caserver.cli.storage.snapshot_file import named_file, unopened
from caserver.common.text.times import format_time
from caserver.errors import InvalidArchive
from caserver.server.imports.consul.records import Records
from caserver.server.imports.consul.takeover import Takeover
from caserver.server.node.archive import Meta, read
from caserver.server.node.snapshot_state import decoded
from caserver.server.node.unpacking import open_snapshot
from caserver.server.providers.registry import config_formats
from caserver.server.state.stored.model import CARoot
from caserver.server.state.stored.sealed import sealed_key_id

# Members that are lists -> the name and the text of the row for each item.
_LISTS = {"Roots": ("Root", "{ID}  {Status}, expires {NotAfter}"), "LeftOut": ("Left out", "{What}: {Reason}")}
_COLUMN = 11  # width of Consul's first column, without the gap


def inspect(parsed: Parsed, _: Mapping[str, str]) -> None:
    """Verify a file, and print its facts."""
    source, records = named_file(parsed), Records()
    try:
        with open_snapshot(source) as file:
            meta, state = read(file, records.load)
        facts = _facts(meta) | (_content(meta, state) if state else _consul_content(meta, records))
    except OSError as exc:
        raise unopened(source, exc) from exc
    except InvalidArchive as exc:
        raise ActionFailed(Action("verify the backup"), exc) from exc
    if state and not meta.seal:
        complain("Warning: the snapshot has no seal, so caserver cannot restore it")
    show_data(parsed, facts, _rows)


def _facts(meta: Meta) -> dict[str, object]:
    """Return the fields that Consul shows, in its order."""
    return {"ID": meta.id, "Size": meta.size, "Index": meta.index, "Term": meta.term, "Version": meta.version}


def _content(meta: Meta, encoded: bytes) -> dict[str, object]:
    """Describe the CA in a snapshot. Its seal is not checked: that needs the cluster secret."""
    saved: dict[str, object] = {"Saved": format_time(meta.saved_at) if meta.saved_at else "unknown"}
    if meta.seal:
        saved["SealingKey"] = sealed_key_id(meta.seal)
    try:
        _, state = decoded(encoded)
    except InvalidArchive as exc:  # the file is whole, and a later release may read it
        complain(f"Warning: {exc.detail}")
        return saved
    counts = {"Tokens": len(state.acl.tokens), "Hosts": len(state.acl.hosts)}
    return {
        **saved,
        "TrustDomain": state.trust_domain or "",
        **({"ClusterID": state.cluster_id} if state.chosen_domain else {}),
        "Level": state.level,
        **({"KeyLabel": name.label} if (name := state.active_root and state.active_root.key_name) else {}),
        **counts,
        "Roots": _roots(state.roots),
    }


def _consul_content(meta: Meta, records: Records) -> dict[str, object]:
    """Describe what ``agent -restore`` takes from a snapshot of Consul, and what it leaves out."""
    saved: dict[str, object] = {
        "Saved": format_time(meta.saved_at) if meta.saved_at else "unknown",
        "SavedBy": f"Consul {records.version}".strip(),
    }
    try:
        taken = Takeover(meta, records, config_formats({}, None))
        saved |= {
            "Datacenter": taken.datacenter,
            "TrustDomain": f"{taken.cluster_id}.consul",
            "Provider": taken.provider,
            "Settings": ", ".join(sorted(taken.settings)),
            "Tokens": len(taken.access.tokens),
            "Policies": len(taken.access.policies),
            "Roots": _roots(taken.roots),
            "LeftOut": [{"What": what, "Reason": why} for what, why in taken.left_out],
        }
        taken.configuration()
    except InvalidArchive as exc:  # the file is whole
        complain(f"Warning: `caserver server -restore` refuses this snapshot: {exc.detail}")
    return saved


def _roots(roots: Iterable[CARoot]) -> list[dict[str, str]]:
    return [
        {
            "ID": root.id,
            "Status": "active" if root.active else "former" if root.distrusted_at is None else "distrusted",
            "NotAfter": format_time(root.not_after),
        }
        for root in sorted(roots, key=lambda root: -root.epoch)
    ]


def _rows(facts: Mapping[str, object]) -> str:
    rows = []
    for name, value in facts.items():
        if isinstance(value, list):
            label, template = _LISTS[name]
            rows += [(label, template.format_map(item)) for item in value]
        else:
            rows.append((name.ljust(_COLUMN), str(value)))
    return table(rows) + "\n"
