"""The manual is equal to the code: its tables are complete, its links lead somewhere, its examples load."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.apply.mesh import read_mesh
from caserver.cli.manual.help import FORMER
from caserver.client import ClientSettings
from caserver.health.codes import CODES
from caserver.host.signer import settings as signer_settings
from caserver.host.workload.settings import read_settings
from caserver.server.acl.policy_text import parse_rules
from caserver.server.config.agent_config import AgentConfig
from caserver.server.providers.vault.settings import VaultLocal
from scripts.dev import manual
from tests.testkit.builders.formats import FORMATS, parse_initial
from tests.testkit.manual import all_compared, compare, steps
from tests.testkit.spellings import with_short_names

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = ROOT / "caserver"
README = ROOT / "README.md"
DOCS = PACKAGE / "docs"
FILES = sorted(DOCS.rglob("*.md"))
GUIDES, RUNBOOKS = (sorted(DOCS.glob(f"{folder}/*.md")) for folder in ("guides", "runbooks"))
BESIDE_CODE = (ROOT / "tests/sim/README.md", ROOT / "scripts/README.md")
OLDER_RELEASES = ROOT / "deploy/older-releases.md"
PAGES = {page.stem: page.read_text() for page in FILES}
WITH_FORMER_NAMES = ("consul", "consul-compatibility", "releases", "architecture", "development")
FOR_USERS = [README, *(file for file in FILES if file.stem not in WITH_FORMER_NAMES)]
LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]+))?\)")
LINKS: list[tuple[Path, str, str | None]] = [
    (file, match[1], match[2])
    for file in (README, OLDER_RELEASES, *FILES, *BESIDE_CODE, ROOT / ".github/CONTRIBUTING.md")
    for match in LINK.finditer(file.read_text())
]
HCL = [
    pytest.param(block, id=f"{name}-{number}")
    for name, text in {"readme": README.read_text(), **PAGES}.items()
    for number, block in enumerate(re.findall(r"^```hcl\n(.+?)^```", text, re.MULTILINE | re.DOTALL))
    if not block.startswith('path "')  # a policy of Vault: see providers/vault/policies_test.py
]
SECRET = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
BASE = f'data_dir = "/var/lib/caserver"\ncluster_secret = "{SECRET}"\n'
# A problem that `ready` shows is written in the code as ("Code", reason).
CODE = re.compile(r"(?!\w+ID$)[A-Z][a-zA-Z]*[a-z][A-Z][a-zA-Z]*|CA[A-Z][a-zA-Z]+")


def rows(page: str, heading: str = "") -> list[list[str]]:
    """Return the cells of the tables below a heading, or of the whole page, without the heads of the tables."""
    text = PAGES[page]
    if heading:
        text = re.split(r"^#+ ", text.partition(f"# {heading}\n")[2], maxsplit=1, flags=re.MULTILINE)[0]
    tables = re.findall(r"^\|.*\n\|[-|]+\|\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [[cell.strip() for cell in line.split("|")[1:-1]] for table in tables for line in table.splitlines()]


def names(page: str, heading: str = "") -> list[str]:
    """Return the first column, whose cells are one name each."""
    return sorted(row[0].strip("`") for row in rows(page, heading))


def test_the_generated_tables_are_up_to_date() -> None:
    assert [page.name for page in manual.outdated()] == [], "run scripts/manual, and commit the pages"


def test_every_generated_table_is_on_one_page() -> None:
    placed = [place["name"] for text in PAGES.values() for place in manual.PLACE.finditer(text)]

    assert sorted(placed) == sorted(manual.tables())


def test_every_code_that_a_server_reports_is_declared() -> None:
    written = {
        code
        for path in (PACKAGE / "server").rglob("*.py")
        for code in re.findall(r'\b(?:Fault|Fault\.of|HealthFault\.of)\(\s*"(\w+)"', path.read_text())
        if "health.faults import" in path.read_text() and CODE.fullmatch(code)
    }

    written -= set(FORMATS["vault"].keys)  # the faults of settings look like codes

    assert {"LogStalled", "VaultRefused"} <= written <= CODES.keys()


def test_every_further_code_has_a_rule_and_every_rule_a_code() -> None:
    paths = [path for wing in ("health", "server") for path in (PACKAGE / wing).rglob("*.py")]
    source = "".join(path.read_text() for path in paths if not path.name.endswith("codes.py"))

    assert [code for code in CODES if not re.search(f"[\"']{code}[\"']", source)] == []
    assert set(re.findall(r'\b(?:finding)\(\s*"(\w+)"', source)) <= CODES.keys()


def test_every_room_of_the_code_is_described() -> None:
    wings = [f"{path.parent.name}/" for path in PACKAGE.glob("*/__init__.py")]
    rooms = [f"{path.parent.name}/" for path in PACKAGE.glob("server/*/__init__.py")]
    files = [path.name for path in PACKAGE.glob("*.py") if not path.name.startswith("__")]

    assert names("architecture", "Wings") == sorted([*wings, *files])
    assert names("architecture", "Rooms of the server") == sorted([*rooms, "ui/"])


def located(path: str) -> Path | None:
    """Find a path that a page gives from the repository, the package, or the wing of the server."""
    return next((top / path for top in (ROOT, PACKAGE, PACKAGE / "server") if (top / path).exists()), None)


@pytest.mark.parametrize(
    "page",
    [DOCS / "architecture.md", DOCS / "development.md", *BESIDE_CODE],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_every_module_that_a_page_names_exists(page: Path) -> None:
    named = re.findall(r"`([a-z_][a-z0-9_/]*(?:/|\.py))`", page.read_text())

    assert named
    assert [path for path in named if not located(path)] == []


@pytest.mark.parametrize("story", ["leaf", "rotation"])
def test_every_module_of_a_story_names_its_step(story: str) -> None:
    text = PAGES["architecture"].partition(f"## The life of a {story}\n")[2].partition("\n## ")[0]
    missing = []
    for number, title, step in re.findall(
        r"^(\d+)\. \*\*(.+?)\.\*\* (.+?)(?=\n\n|\n\d+\. )", text, re.MULTILINE | re.DOTALL
    ):
        sentence = f"Step {number} of a {story}: {title[0].lower()}{title[1:]}."
        for module in re.findall(r"`([a-z0-9_/]+\.py)`", step):
            docstring = ast.get_docstring(ast.parse(located(module).read_text())) or ""
            if sentence not in " ".join(docstring.split()):
                missing.append((module, sentence))

    assert missing == []


@pytest.mark.parametrize(("file", "target", "anchor"), LINKS, ids=lambda value: str(getattr(value, "stem", value)))
def test_every_link_leads_to_a_page_and_a_heading(file: Path, target: str, anchor: str | None) -> None:
    page = file.parent / target if target else file
    assert page.exists()
    if anchor:
        headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]


def test_the_readme_leads_to_the_index_which_lists_every_page():
    listed = {Path(target).stem for file, target, _ in LINKS if file == DOCS / "README.md"}

    assert (README, "caserver/docs/README.md", None) in LINKS
    assert listed == PAGES.keys() - {"README"}


def test_no_two_pages_have_the_same_name():
    assert sorted([*(file.stem for file in FILES), *FORMER]) == sorted({*PAGES, *FORMER})


@pytest.mark.parametrize("file", FOR_USERS, ids=lambda file: str(file.relative_to(ROOT)))
def test_pages_for_users_have_only_short_names_and_our_own_variables(file: Path) -> None:
    text = file.read_text()
    paragraphs = [" ".join(each.split()) for each in re.split(r"\n\n|\n(?=\|)", text)]

    assert [
        each
        for each in paragraphs
        if (with_short_names(each) != each and "longer name" not in each)
        or (re.search(r"\bCONSUL_[A-Z]", each) and not re.search(r"`CONSUL_`", each))
    ] == [], "only a paragraph that explains the released spellings or the prefix `CONSUL_` may show examples of them"


@pytest.mark.parametrize("file", [*GUIDES, *RUNBOOKS], ids=lambda file: file.stem)
def test_every_guide_and_runbook_has_the_same_form(file):
    form = ["What you need", "Check", "The way back"] if file in GUIDES else ["What you need", "Steps", "Check"]
    headings = re.findall(r"^## (.+)$", file.read_text(), re.MULTILINE)

    assert file.stem in ("concepts", "recovery") or [each for each in headings if each in form] == form


def test_only_one_page_names_commits_and_former_cluster_levels():
    texts = {**PAGES, "README of the repository": README.read_text()}
    commit = r"(?<![\w-])(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,40}(?![\w-])"
    prose = {name: re.sub(r"(?s)```console\n.+?```", "", text) for name, text in texts.items()}  # output has other IDs

    assert [name for name, text in prose.items() if re.search(commit, text)] == ["releases"]
    assert {name for name, text in texts.items() if re.search(r"\blevel\s+[1-4]\b", text)} <= {"releases"}


def test_every_page_that_a_page_names_exists():
    files = [README, *(file for top in ("caserver", "configs", "deploy") for file in (ROOT / top).rglob("*.md"))]
    texts = (file.read_text() for file in files)
    named = {name for text in texts for name in re.findall(r"caserver help ([a-z][\w./-]*\w)", text)}
    examples = {name for name in named if name.partition("/")[0] in ("configs", "deploy")}

    assert {"services", "workload"} <= named
    assert named - examples - PAGES.keys() <= {"commands"}
    assert [name for name in examples if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("block", HCL)
@pytest.mark.usefixtures("programs_of_examples")
def test_every_example_loads(block: str, tmp_path: Path) -> None:
    if "accounts = " in block:
        (tmp_path / "signer.hcl").write_text(f'servers = ["ca1:8501"]\n{block}')
        assert signer_settings.read_settings([str(tmp_path)], {"KUBERNETES_SERVICE_HOST": "api"}).rules.accounts
        return
    if block.startswith("secret "):
        (tmp_path / "signer.hcl").write_text(f'servers = ["ca1:8501"]\nkubernetes {{ namespace = "ca" }}\n{block}')
        assert signer_settings.read_settings([str(tmp_path)], {"KUBERNETES_SERVICE_HOST": "api"}).secrets
        return
    if block.startswith("service "):
        assert parse_rules(block)
        return
    (tmp_path / "2.hcl").write_text(block)
    if block.startswith("ca {"):
        assert read_mesh([str(tmp_path)]).warnings_alone() == []
        return
    if "workload " in block:
        assert read_settings([str(tmp_path)], client=ClientSettings()).workloads
        return
    (tmp_path / "cluster_secret").write_text(SECRET)
    (tmp_path / "1.hcl").write_text("" if "cluster_secret_file" in block else BASE)
    config = AgentConfig.load([str(tmp_path)], flags={}, environ={}, hostname="ca1")
    local = VaultLocal.from_environ({}, file_dir=None)
    assert parse_initial(config.connect.ca_provider, config.connect.ca_config, local=local)


def test_the_example_of_a_server_is_valid(tmp_path: Path, capsys, monkeypatch) -> None:
    (example,) = re.findall(r"^```hcl\n(.+?)^```", PAGES["configuration"], re.MULTILINE | re.DOTALL)
    (tmp_path / "ca1.hcl").write_text(example)
    (tmp_path / "cluster_secret").touch(0o600)
    (tmp_path / "cluster_secret").write_text(SECRET)
    monkeypatch.chdir(tmp_path)
    (step,) = steps("reference/configuration.md")

    assert main(step.split()[1:], {}) == 0
    compare(step, "".join(capsys.readouterr()))
    all_compared("reference/configuration.md")


def test_every_python_example_is_a_tested_file() -> None:
    files = "".join(file.read_text() for file in (ROOT / "deploy" / "examples").glob("python-*/*.py"))
    blocks = [
        block
        for name, text in PAGES.items()
        if name != "getting-started"  # cluster/manual_test.py runs its example
        for block in re.findall(r"^```python\n(.+?)^```", text, re.MULTILINE | re.DOTALL)
    ]

    assert blocks
    assert [block for block in blocks if block not in files] == []
