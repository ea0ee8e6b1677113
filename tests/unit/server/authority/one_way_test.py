"""No handler can go around ``authority.writes``: only the listed places commit without it, or look up a request ID.

A commit that adds a place gives the reason here.
"""

import ast
from functools import cache
from pathlib import Path

import caserver.server

SERVER = Path(caserver.server.__file__).parent
BELOW = ("raft/", "state/", "replication/log.py")  # the log itself
COMMITTING = {"submit", "commit", "commit_once"}  # functions of ``replication.log``

MAY_COMMIT = {
    "authority/writes.py": {"Attempt.submit", "Attempt.commit", "Attempt.commit_once"},
    "audit/audit.py": {"_RecordedLog.propose"},  # wraps the log
    # Leaves. The log fences each of them, and issuance checks the caller itself.
    "authority/leaves/issuance.py": {"Issuance._record"},
    "authority/leaves/serials.py": {"SerialRecorder._record"},
    # The start of a term.
    "authority/initialization.py": {"Initialization.from_file"},
    "authority/upgrade.py": {"raise_level"},
    "authority/access/tokens.py": {"Tokens.initialize"},
    "authority/federation/sequence.py": {"raise_sequence"},
    # Announced changes, which any leader completes, and automatic rotations.
    "authority/rotation/rotation.py": {
        "Rotation._complete",
        "Rotation._abort",
        "Rotation._replace",
        "Rotation._resume",
    },
    # Upkeep.
    "authority/access/future_tokens.py": {"FutureTokens.step"},
    "authority/access/hosts.py": {"Hosts._delete_surplus"},
    "authority/federation/refresh.py": {"Refresh._attempt"},
    "authority/jwts/keys.py": {"JWTKeys._step"},
    "authority/post_quantum/trials.py": {"Trials._run"},  # ends a trial, also if its caller is gone
    "authority/upkeep/holder_facts.py": {"ExemptionKeeper._store", "FailureKeeper._store"},
    "authority/upkeep/cleanups.py": {"Cleanups._attempt"},
    "authority/upkeep/maintenance.py": {"Maintenance._take"},
    "authority/upkeep/resealing.py": {"Resealing.step"},
}
MAY_CHANGE_SERVERS = {"authority/cluster_servers.py": {"ClusterServers._change"}}  # called by decisions only
MAY_CREATE_ATTEMPTS = {"authority/writes.py": {"Write._run"}}
MAY_READ_RECORDS = {
    "authority/writes.py": {"Write.record_in"},
    "authority/rotation/rotation.py": {
        "_completed",
        "_is_superseded",
    },  # of announced changes, whose caller may be gone
}


@cache
def modules():
    paths = {each.relative_to(SERVER).as_posix(): each for each in SERVER.rglob("*.py")}
    return {name: ast.parse(path.read_text()) for name, path in paths.items() if not name.startswith(BELOW)}


def definitions(body, prefix=""):
    for node in body:
        if isinstance(node, ast.ClassDef):
            yield from definitions(node.body, f"{prefix}{node.name}.")
        else:
            yield prefix + getattr(node, "name", "module"), node


def places(matches, *, room=""):
    """Return the functions with a node for which ``matches(node, module)`` holds, by file."""
    found = {}
    for path, module in modules().items():
        for name, definition in definitions(module.body if path.startswith(room) else ()):
            if any(matches(node, module) for node in ast.walk(definition)):
                found.setdefault(path, set()).add(name)
    return found


@cache
def committing_names(module):
    imports = [each for each in ast.walk(module) if isinstance(each, ast.ImportFrom)]
    of_log = [alias for each in imports if each.module == "caserver.server.replication.log" for alias in each.names]
    return {alias.asname or alias.name for alias in of_log if alias.name in COMMITTING}


def is_attribute(node, name):
    return isinstance(node, ast.Attribute) and node.attr == name


def commits(node, module):
    if isinstance(node, ast.ImportFrom):  # the whole module would hide the use of its functions
        return node.module == "caserver.server.state" and any(each.name == "log" for each in node.names)
    if isinstance(node, ast.Import):
        return any(each.name == "caserver.server.replication.log" for each in node.names)
    return is_attribute(node, "propose") or (isinstance(node, ast.Name) and node.id in committing_names(module))


def test_only_work_without_a_caller_commits_directly():
    assert places(commits) == MAY_COMMIT


def test_only_one_place_changes_the_list_of_servers():
    assert places(lambda node, _: is_attribute(node, "change_servers")) == MAY_CHANGE_SERVERS


def test_only_a_write_creates_an_attempt():
    def creates(node, _module):
        return isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "Attempt"

    assert places(creates, room="authority/") == MAY_CREATE_ATTEMPTS


def test_only_a_stored_revocation_writes_without_a_permission():
    found = places(lambda node, _: isinstance(node, ast.Name) and node.id == "OwnWrite")

    assert found == {"authority/rotation/revocation.py": {"Revocations.take_due_steps"}}


def test_no_handler_looks_up_a_request_id():
    assert places(lambda node, _: is_attribute(node, "requests"), room="authority/") == MAY_READ_RECORDS
