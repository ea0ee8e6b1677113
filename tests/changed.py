"""Finds the slow tests for the files that differ from the upstream branch. ``scripts/test changed`` runs them.

``python -m tests.changed`` prints their paths. It also names the trials that are too long for any test.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

_CLUSTERS = "sim/*_test.py"
_MESH = "sim/mesh/*_test.py"
_PODS = "sim/mesh/pods sim/mesh/tls_secrets features/pods features/tls_secrets cluster/signer*"
_PARTNERS = "sim/mesh/partners features/federation features/jwt e2e/federation* e2e/jwt* */partner_*"
_REVOCATION = f"{_MESH} features/revocation features/holders cluster/holders* e2e/revocation* fault/drill*"
_VAULT = "contract/server/providers */vault_*"
_HSM = "contract/server/providers/*_test.py features/hsm sim/hsm* */hsm_* cluster/shared_device*"
_RELEASES = "cluster/upgrade* cluster/former_release* cluster/release_samples*"
_BACKUPS = "features/backups cluster/backups* cluster/snapshot* cluster/from_snapshot* fault/restore*"
_SECRET = "cluster/keyring* cluster/erasure* fault/stolen_server*"

# Changed files -> slow tests below ``tests/``. Every row that matches counts. A source file also selects the folders of
# ``unit`` and ``contract`` that mirror its own.
TESTS = {
    "caserver/server/raft/*": (
        f"{_CLUSTERS} cluster/raft* cluster/streams* cluster/*_servers* cluster/recover* cluster/stale_name* "
        "fault/raft* fault/recover* fault/disk* fault/leader* fault/wiped* fault/torture*"
    ),
    "caserver/server/state/* caserver/*/replication/* caserver/*/ca_settings/*": _CLUSTERS,
    "caserver/server/state/stored/* caserver/server/state/machine/* caserver/server/operations/*": _RELEASES,
    "caserver/server/state/views/* caserver/server/holders/* caserver/server/node/re* caserver/cli/*/revoke*": _REVOCATION,
    "caserver/server/replication/levels.py": f"{_RELEASES} {_REVOCATION}",
    "caserver/server/authority/*": f"{_CLUSTERS} fault/authority* cluster/clock* cluster/denial* cluster/pruning*",
    "caserver/server/authority/rotation/*": (
        f"{_MESH} cluster/trust* fault/rotation* fault/company_root* fault/soak* e2e/story* e2e/outdated_roots*"
    ),
    "caserver/server/authority/rotation/* caserver/*/links.py caserver/pki/sizes.py": "features/post_quantum/chain_size*",
    "caserver/server/authority/leaves/* caserver/server/node/*": "features/post_quantum/load*",
    "caserver/pki/post_quantum/library.py caserver/pki/handshakes.py caserver/pki/tls.py": "features/post_quantum/doctor*",
    "caserver/*restor* caserver/server/authority/post_quantum/*": "features/post_quantum/restore*",
    "caserver/server/authority/rotation/revocation*": _REVOCATION,
    "caserver/*holder* caserver/*revocation* caserver/*restor* caserver/*/hosts.py": "features/search",
    "caserver/server/authority/rotation/* caserver/server/state/* caserver/*/replication/* caserver/*/ca_settings/* caserver/server/node/*": "features/search",
    "caserver/server/authority/access/* caserver/server/acl/*": "sim/acl* cluster/acl* cluster/join*",
    "caserver/*machine* caserver/*/bars.py caserver/*/jwt_check.py": "sim/machines* e2e/machines* e2e/production*",
    "caserver/server/state/*": "contract/server/state/machine/levels* unit/server/state/machine/level_gates*",
    "caserver/server/acl/* caserver/*/access/* caserver/*join* caserver/*login*": "features/acl features/hosts features/logins features/machines",
    "caserver/server/acl/* caserver/server/api/* caserver/server/operations/*": "contract/server/api/routes/acl_table*",
    "caserver/health/* caserver/server/api/checks/*": "features/health",
    "caserver/server/authority/rotation/* caserver/cli/ca/*": "features/rotation features/machines",
    "caserver/server/authority/grants/*": "features/grants",
    "caserver/cli/apply/* caserver/*/cas.py caserver/*/versions.py caserver/common/settings/*": "features/apply cluster/apply*",
    "caserver/server/keys/* caserver/server/internode/* caserver/*/secret_change.py caserver/*/key_change.py": f"{_SECRET} {_RELEASES}",
    "caserver/*seal* caserver/cli/*secret* caserver/cli/*/folder_* caserver/common/programs.py": "features/sealed_secret e2e/sealed_*",
    "caserver/server/providers/vault/* deploy/vault/*": _VAULT,
    "caserver/server/providers/pkcs11/* caserver/server/authority/key_reach.py": _HSM,
    "caserver/*device* caserver/*/inheritance.py caserver/*/needed_keys.py caserver/*hsm* scripts/opencryptoki": _HSM,
    "caserver/server/providers/*": "contract/server/providers/providers*",
    "caserver/server/api/*": "contract/server/api cluster/edge* cluster/ca_status* e2e/stock_consul* e2e/reverse_proxy*",
    "caserver/server/node/* caserver/*/dead_links.py": f"{_CLUSTERS} fault/forwarding* cluster/busy* cluster/nodes* fault/leader*",
    "caserver/server/daemon/* caserver/server/config/*": "cluster/saved_files* cluster/chosen_domain* fault/stop*",
    "caserver/health/* caserver/server/api/checks/* caserver/*/conditions.py caserver/*/signing_trials.py": (
        "cluster/doctor* fault/health*"
    ),
    "caserver/cli/* caserver/client/* caserver/health/* caserver/*error* caserver/*note*": "features/codes features/notes",
    "caserver/common/former_sentences/*": f"features/codes features/notes releases/outputs* {_RELEASES}",
    "caserver/server/* caserver/health/* caserver/common/answers/*": "contract/project/answer_types*",
    "caserver/server/audit/*": "cluster/audit*",
    "caserver/server/imports/*": "*/from_consul* cluster/release_samples*",
    "caserver/server/api/http/front.py": "fault/vanished*",
    "caserver/server/ui/* caserver/*/page_files.py caserver/cli/page/* caserver/cli/calls/failover.py": "e2e/page* e2e/ui_*",
    "caserver/*backup* caserver/*snapshot* caserver/*restor*": _BACKUPS,
    "caserver/*federation* caserver/*partner* caserver/*jwt* caserver/*bundle*": _PARTNERS,
    "caserver/*post?quantum* caserver/client/probe.py scripts/new-openssl": "features/post_quantum e2e/post_quantum* e2e/examples*",
    "caserver/host/signer* caserver/*pod*": _PODS,
    "caserver/host/workload/*": f"{_MESH} features/holders cluster/workload* cluster/join* fault/mesh* e2e/check* e2e/examples*",
    "caserver/client/*": f"{_MESH} cluster/workload* e2e/examples* e2e/fortnight*",
    "caserver/*post_quantum* caserver/client/* caserver/host/workload/*": (
        "sim/mesh/post_quantum features/post_quantum/hosts*"
    ),
    "caserver/*/algorithms.py caserver/*/leaf_contents.py": "cluster/former_holders*",
    "caserver/*/chain_proof.py": "contract/pki/company_chains*",
    "caserver/pki/*": f"{_MESH} fault/company_root* e2e/fortnight*",
    "caserver/cli/*": "unit/cli contract/cli",
    "caserver/cli/* caserver/commands.py": "cluster/manual* cluster/guides* cluster/tutorial* cluster/doctor* e2e/story*",
    "caserver/cli/* caserver/server/authority/initialization.py": "cluster/first_root*",
    "caserver/cli/* caserver/commands.py caserver/server/api/documents/* caserver/*revo*": "releases/outputs*",
    "caserver/*revo*": "cluster/former_release*",
    "caserver/cli/wording/causes.py": "cluster/older_server*",
    "caserver/cli/* caserver/common/* caserver/*/factory.py caserver/*/registry.py": "e2e/start_up*",
    "caserver/commands.py caserver/cli/* caserver/client/* caserver/common/* caserver/pki/tls.py": "e2e/other_systems*",
    "caserver/cli/*init* caserver/cli/*install* caserver/cli/setup/* deploy/*.service": "e2e/production* e2e/packages* e2e/ansible*",
    "caserver/common/*": "cluster/edge* cluster/saved_files* fault/descriptors*",
    "caserver/__*__.py caserver/*/__init__.py caserver/errors.py caserver/former.py": _RELEASES,
    "caserver/docs/*": "cluster/manual* cluster/guides* cluster/tutorial* cluster/runbooks* e2e/production*",
    "README.md": "cluster/tutorial*",
    "caserver/docs/runbooks/* deploy/monitoring/*": "fault/drill* contract/project/monitoring*",
    "deploy/ansible/* caserver/docs/guides/ansible.md caserver/cli/access/invite.py caserver/cli/apply/*": "e2e/ansible*",
    "deploy/helm/*": "cluster/chart*",
    "deploy/examples/*": "e2e/production* e2e/examples* e2e/partner_examples*",
    "deploy/* configs/* scripts/*": "contract/project",
    "tests/conftest.py": "*",
    "scripts/*mutants*": "unit/scripts/mutants*",
    "scripts/bench*": "e2e/bench* unit/scripts",
    "scripts/package* pyproject.toml *.lock": "e2e/packages* contract/project",
}
# Changed files -> a trial that takes too long, or needs too much, for the tests.
TRIALS = {
    "deploy/Dockerfile deploy/compose* deploy/helm/* deploy/kubernetes/*": "scripts/kube",
    "caserver/server/api/http/*": "scripts/fuzz http",
    "caserver/common/settings/document.py": "scripts/fuzz hcl",
    "caserver/server/acl/selector.py": "scripts/fuzz selector",
    "caserver/server/node/archive.py caserver/server/node/unpacking.py": "scripts/fuzz archive",
    "caserver/server/imports/consul/*": "scripts/fuzz consul",
}


def _git(root: Path, *words: str) -> str:
    return subprocess.run(["git", "-C", root, *words], capture_output=True, text=True, check=False).stdout


def base_commit(root: Path) -> str:
    """Return the last commit that HEAD shares with the upstream branch, or with ``main``."""
    for branch in ("@{upstream}", "main", "HEAD"):
        if base := _git(root, "merge-base", "HEAD", branch).strip():
            return base
    raise SystemExit("finding your changes needs a clone with a commit; run scripts/test all instead")


def changed_files(root: Path = ROOT) -> set[str]:
    """Return the files that differ from the base commit: committed, edited or new."""
    edited = _git(root, "diff", "-z", "--name-only", "--no-renames", base_commit(root))
    new = _git(root, "ls-files", "-z", "--others", "--exclude-standard")
    return set(filter(None, (edited + new).split("\0")))


def matching(table: dict[str, str], file: str) -> list[str]:
    """Return the values of the rows that match a file."""
    return [value for patterns, value in table.items() if any(fnmatch(file, each) for each in patterns.split())]


def slow_tests(files: Iterable[str]) -> list[str]:
    """Return the files and folders whose slow tests a change of ``files`` needs. The path of a folder ends with a slash."""
    found: set[Path] = set()
    helpers = set()
    for file in files:
        for patterns in matching(TESTS, file):
            found.update(path for each in patterns.split() for path in (ROOT / "tests").glob(each))
        top, _, below = file.partition("/")
        if top == "caserver":
            for tier in ("unit", "contract"):
                found.update((ROOT / "tests" / tier / below).parent.glob("*_test.py"))
        elif top == "tests":
            helpers.add(ROOT / file)
    tests = (
        each for each in found | _with_importers(helpers) if each.match("*_test.py") or any(each.rglob("*_test.py"))
    )
    return sorted(f"{each.relative_to(ROOT)}{'/' * each.is_dir()}" for each in tests if each.exists())


def _with_importers(files: set[Path]) -> set[Path]:
    """Add the files of ``tests/`` that import one of ``files``, also through others."""
    imported = {path: _imported(path) for path in (ROOT / "tests").rglob("*.py")} if files else {}
    while more := {path for path, used in imported.items() if used & files} - files:
        files = files | more
    return files


def _imported(path: Path) -> set[Path]:
    found = set()
    for module, names in re.findall(r"^ *from (tests[\w.]*) import (\([^)]*|.*)", path.read_text(), re.MULTILINE):
        place = ROOT / module.replace(".", "/")
        found |= {place.with_suffix(".py"), *(place / f"{name}.py" for name in re.findall(r"\w+", names))}
    return found


if __name__ == "__main__":
    changed = changed_files()
    for trial in sorted({each for file in changed for each in matching(TRIALS, file)}):
        sys.stderr.write(f"==> your changes also need this trial, which no test runs: {trial}\n")
    sys.stdout.writelines(f"{each}\n" for each in slow_tests(changed))
