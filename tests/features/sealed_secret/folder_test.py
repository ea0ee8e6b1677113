"""The check of the operator's folder, its remedy, and the commands that rely on the folder."""

import json
import shutil
import subprocess
import sys

import pytest

from caserver.cli import main
from caserver.cli.api import API
from caserver.cli.flags import Parsed
from caserver.cli.folder_check import check_folder
from caserver.cli.secret_files import SecretFile, key_ids
from caserver.common.text.fields import Secret
from tests.testkit.doubles.key_service import DOWN, KeyService
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import keygen

FORMER = keygen()


class Shell:
    """An admin shell with a sealed folder, whose cluster is scripted."""

    def __init__(self, directory, service, server):
        self.folder = directory / "cluster"
        self.service = service
        self.server = server
        self.deleted = KeyService(directory / "deleted")
        assert main(["init", f"-out={self.folder}", *service.flags, "ca1=127.0.0.1", "ca2=127.0.0.2"], {}) == 0
        (self.secret,) = self.file("ca1/cluster_secret").read()
        self.file("former.secrets").write([self.secret, FORMER])
        self.environ = {"CONSUL_HTTP_ADDR": server.address, "CONSUL_HTTP_TOKEN_FILE": f"{self.folder}/management.token"}
        self.servers_have(self.secret)

    def file(self, name):
        return SecretFile(self.folder / name, self.service.sealing())

    def servers_have(self, *secrets):
        self.server.answers(json.dumps({"Nodes": [{"Node": "ca1", "Keys": key_ids(map(Secret, secrets), "")}]}))

    def lose_key_of(self, *names):
        for name in names:
            SecretFile(self.folder / name, self.deleted.sealing()).write(self.file(name).read())

    def checks(self):
        return check_folder(API(Parsed(), self.environ), self.environ)

    def failures(self):
        return [check.result for check in self.checks() if check.remedy and not check.is_warning]

    def run(self, *words):
        return main(words, self.environ)

    def imports(self, *secrets):
        self.file("../given").write(secrets)
        return self.run("secret", "import", f"-dir={self.folder}", f"{self.folder}/../given")


@pytest.fixture
def shell(tmp_path, service):
    with scripted_server() as server:
        yield Shell(tmp_path, service, server)


def test_outside_an_admin_shell_nothing_is_loaded_or_asked(tmp_path):
    code = (
        "import sys; from caserver.cli.folder_check import check_folder\n"
        f"assert check_folder(None, {{'CONSUL_CACERT': '{tmp_path}/https-ca.pem'}}) == []\n"
        "assert not {'cryptography', 'msgspec'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_good_folder_passes_with_one_command_for_each_different_line(shell):
    before = len(shell.service.calls)

    (check,) = shell.checks()

    assert (check.remedy, shell.service.calls[before:], len(shell.server.asked)) == ("", ["open"] * 3, 1)


def test_a_secret_that_the_servers_have_only_learned_is_not_needed(shell):
    shell.servers_have(shell.secret, keygen())

    assert shell.failures() == []


@pytest.mark.parametrize(
    ("damage", "says"),
    [
        (lambda shell: shell.lose_key_of("ca2/cluster_secret"), "ca2/cluster_secret does not open"),
        (lambda shell: shell.lose_key_of("former.secrets"), "former.secrets does not open"),
        (lambda shell: shell.file("ca1/cluster_secret").write([FORMER]), "does not fit the cluster"),
        (lambda shell: shell.file("ca1/cluster_secret").path.write_text("sealed:12"), "is damaged"),
        (lambda shell: shell.file("ca1/cluster_secret").path.write_text(""), "does not fit the cluster"),
    ],
    ids=range(5),
)
def test_an_import_repairs_each_failure(shell, damage, says):
    damage(shell)
    (failure,) = shell.failures()
    assert says in failure

    assert shell.imports(shell.secret, FORMER) == 0

    assert [check.remedy for check in shell.checks()] == [""]
    assert shell.file("ca1/cluster_secret").read() == [shell.secret]
    assert not leaks(files_in(shell.folder), shell.secret, FORMER)


def test_an_import_keeps_the_replaced_secret_and_lines_that_do_not_open(shell):
    new = keygen()
    shell.servers_have(new)
    shell.lose_key_of("former.secrets")
    dead = shell.file("former.secrets").lines()[1]

    assert [shell.imports(new), shell.imports(new)] == [0, 0]

    lines = shell.file("former.secrets").lines()
    assert (key_ids(lines[:2], ""), lines[2:]) == (key_ids(map(Secret, (new, shell.secret)), ""), (dead,))
    assert shell.file("ca2/cluster_secret").read() == [new]


def test_an_import_without_the_secret_of_the_cluster_changes_nothing(shell, capsys):
    shell.servers_have(keygen())
    before = files_in(shell.folder)

    assert (shell.imports(keygen()), files_in(shell.folder)) == (1, before)
    assert "the cluster uses key" in capsys.readouterr().err


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda shell: shell.service.before("open", DOWN),
        lambda shell: shell.service.program.unlink(),
        lambda shell: shell.server.answers("Permission denied", 403),
        lambda shell: [shutil.rmtree(shell.folder / name) for name in ("ca1", "ca2")],
        lambda shell: (shell.folder / "ca1/agent.hcl").chmod(0o666),
    ],
    ids=["no key service", "no program", "no permission", "no secrets", "commands of anybody"],
)
def test_an_obstacle_is_neither_a_failure_nor_a_success(shell, obstacle):
    obstacle(shell)

    (check,) = shell.checks()

    assert (check.result.startswith("not checked: "), check.is_warning) == (True, True)


def test_one_failed_call_of_the_key_service_is_no_failure(shell):
    shell.service.before("open", "rm open.sh; exit 2")

    assert [check.remedy for check in shell.checks()] == [""]


def test_an_outdated_folder_fails_also_without_the_key_service(shell):
    shell.service.before("open", DOWN)
    shell.servers_have(keygen())

    assert "does not fit" in shell.failures()[0]
