"""The check of the operator's folder, its remedy, and the commands that rely on the folder."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.ca.doctor_printer import DoctorPrinter, Examination
from caserver.cli.calls.api import API
from caserver.cli.files.folder_check import check_folder
from caserver.cli.files.secret_files import SecretFile, key_ids, to_plain, with_former
from caserver.cli.frame.flags import Parsed
from caserver.common.text.fields import Secret
from caserver.health.judgement import Judgement
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.snapshot_checks import verify
from caserver.server.state.machine.sealing import sealed_values, with_sealed_values
from tests.releases.samples import BUILTIN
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
        keys = key_ids(map(Secret, secrets), "")
        self.server.answers(json.dumps({"Nodes": [{"Node": "ca1", "Keys": keys}], "Keys": [{"ID": keys[0]}]}))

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
        "import sys; from caserver.cli.files.folder_check import check_folder\n"
        f"assert check_folder(None, {{'CONSUL_CACERT': '{tmp_path}/https-ca.pem'}}) == []\n"
        "assert not {'cryptography', 'msgspec'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_good_folder_passes_with_one_command_for_each_different_line(shell):
    before = len(shell.service.calls)

    (check,) = shell.checks()

    assert (check.remedy, shell.service.calls[before:], len(shell.server.asked)) == ("", ["open"] * 3, 1)


def test_doctor_prints_a_folder_that_is_named_like_a_command_unchanged(shell, capsys):
    copy = shutil.copytree(shell.folder, shell.folder.with_name("before connect ca rotate"))
    shell.environ["CONSUL_HTTP_TOKEN_FILE"] = f"{copy}/management.token"

    DoctorPrinter().result(Parsed(), Examination(Judgement(shell.checks(), {}), datetime.now(UTC)))

    assert f"the secret in {copy} opens" in capsys.readouterr().out


def test_a_secret_that_the_servers_have_only_learned_is_not_needed(shell):
    shell.servers_have(shell.secret, keygen())

    assert shell.failures() == []


@pytest.mark.slow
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
def test_an_import_repairs_each_failure(shell, damage, says, capsys):
    damage(shell)
    (failure,) = shell.failures()
    assert says in failure

    assert shell.imports(shell.secret, FORMER) == 0

    assert capsys.readouterr().out.endswith("opens, and fits the cluster.\n")
    assert [check.remedy for check in shell.checks()] == [""]
    assert shell.file("ca1/cluster_secret").read() == [shell.secret]
    assert not leaks(files_in(shell.folder), shell.secret, FORMER)


@pytest.mark.slow
def test_an_import_keeps_the_replaced_secret_and_lines_that_do_not_open(shell):
    new = keygen()
    shell.servers_have(new)
    shell.lose_key_of("former.secrets")
    dead = shell.file("former.secrets").lines()[1]

    assert [shell.imports(new), shell.imports(new)] == [0, 0]

    lines = shell.file("former.secrets").lines()
    assert (key_ids(lines[:2], ""), lines[2:]) == (key_ids(map(Secret, (new, shell.secret)), ""), (dead,))
    assert shell.file("ca2/cluster_secret").read() == [new]


@pytest.mark.slow
def test_an_import_keeps_each_sealed_form_of_a_secret_that_does_not_open(shell, tmp_path):
    new = keygen()
    shell.servers_have(new)
    shell.lose_key_of("ca2/cluster_secret", "former.secrets")
    disabled = SecretFile(shell.folder / "ca1/cluster_secret", KeyService(tmp_path / "disabled").sealing())
    disabled.write([shell.secret])
    dead = {*disabled.lines(), *shell.file("former.secrets").lines()}

    assert [shell.imports(new), shell.imports(new)] == [0, 0]

    assert dead <= set(shell.file("former.secrets").lines())


def test_former_secrets_keep_each_sealed_form_until_the_plain_secret_is_known(shell):
    forms = (*shell.file("ca1/cluster_secret").lines(), shell.file("former.secrets").lines()[0])

    assert with_former([], forms * 2, None, "") == forms
    assert with_former([Secret(shell.secret)], forms, None, "") == (Secret(shell.secret),)


@pytest.mark.slow
def test_an_import_without_the_secret_of_the_cluster_changes_nothing(shell, capsys):
    shell.servers_have(keygen())
    before = files_in(shell.folder)

    assert (shell.imports(keygen()), files_in(shell.folder)) == (1, before)
    assert "the cluster uses key" in capsys.readouterr().err


@pytest.mark.quick(cases=2)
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


def test_a_secret_that_this_user_may_not_read_is_not_checked(shell):
    shell.checks()  # loads the modules, which another user may be unable to read
    user = os.geteuid()
    with tempfile.TemporaryDirectory() as name:  # only its owner can enter tmp_path
        folder = Path(name)
        (folder / "ca1").mkdir()
        (folder / "ca1/cluster_secret").touch(0)
        (folder / "admin.env").touch()
        for directory in (folder, folder / "ca1"):
            directory.chmod(0o755)
        api = API(Parsed(), shell.environ)
        os.seteuid(user or 65534)
        try:
            (check,) = check_folder(api, {"CONSUL_CACERT": f"{folder}/https-ca.pem"})
        finally:
            os.seteuid(user)

    assert (check.is_warning, "Permission denied" in check.result) == (True, True)


def test_one_failed_call_of_the_key_service_is_no_failure(shell):
    shell.service.before("open", "rm open.sh; exit 2")

    assert [check.remedy for check in shell.checks()] == [""]


def test_an_outdated_folder_fails_also_without_the_key_service(shell):
    shell.service.before("open", DOWN)
    shell.servers_have(keygen())

    assert "does not fit" in shell.failures()[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "codes", "is_verified", "says"),
    [
        (lambda _: None, [0, 0], True, ""),
        (lambda shell: shell.lose_key_of("former.secrets"), [0, 0], True, "former.secrets does not open"),
        (lambda shell: shell.service.before("open", DOWN), [0, 0], False, "not checked: "),
        (lambda shell: shell.lose_key_of("ca1/cluster_secret"), [1, 0], False, "caserver secret import"),
    ],
    ids=range(4),
)
def test_a_backup_is_always_saved_but_verified_only_with_its_secret(shell, capsys, damage, codes, is_verified, says):
    saved = (BUILTIN[-1].path / "backup.snap").read_bytes()
    shell.server.computed["/v1/snapshot"] = lambda _: (saved, 200)
    file = shell.folder.with_name("backup.snap")
    damage(shell)

    assert shell.run("backup", str(file)) == codes[0]
    out, err = capsys.readouterr()
    assert ("verified" in out, says in err, file.read_bytes()) == (is_verified, True, saved)

    assert shell.run("snapshot", "save", str(file)) == codes[1]
    out, err = capsys.readouterr()
    assert ("verified" in out, says in err) == (not codes[0], True)


@pytest.mark.slow
def test_no_server_is_added_with_a_dead_secret(shell, capsys):
    shell.lose_key_of("ca1/cluster_secret", "ca2/cluster_secret")

    assert shell.run("init", "-add", f"-out={shell.folder}", "ca3=127.0.0.3") == 1

    assert ("secret import" in capsys.readouterr().err, (shell.folder / "ca3").exists()) == (True, False)


def test_a_server_is_added_without_the_key_service_but_with_a_warning(shell, capsys):
    shell.service.before("open", DOWN)

    assert shell.run("init", "-add", f"-out={shell.folder}", "ca3=127.0.0.3") == 0

    assert "not checked" in capsys.readouterr().err


@pytest.mark.slow
def test_a_change_of_the_secret_keeps_a_dead_former_secret_and_finishes(shell, tmp_path, capsys):
    new = keygen()
    shell.file("next.secret").write([new])
    shell.lose_key_of("former.secrets")
    dead = shell.file("former.secrets").lines()[1]
    (tmp_path / "ssh").symlink_to(shutil.which("true"))
    shell.environ["PATH"] = str(tmp_path)
    shell.server.answers_in_turn(shell.server.body)
    shell.servers_have(new)

    assert shell.run("secret", "change", f"-dir={shell.folder}", "ca1") == 0

    *alive, kept = shell.file("former.secrets").lines()
    assert (to_plain(alive, shell.service.sealing(), ""), kept) == ((Secret(new), Secret(shell.secret)), dead)
    assert "former.secrets does not open" in capsys.readouterr().err


@pytest.mark.slow
def test_an_import_of_a_line_whose_key_is_lost_names_the_rescue(shell, capsys):
    files = [f"{path.parent.name}/{path.name}" for path in shell.folder.glob("*/cluster_secret")]
    for name in files:
        shell.lose_key_of(name)
    shell.file("former.secrets").path.unlink(missing_ok=True)

    assert shell.run("secret", "import", f"-dir={shell.folder}", str(shell.folder / files[0])) == 1

    assert "run `caserver secret seal` on a running server" in " ".join(capsys.readouterr().err.split())


@pytest.mark.slow
def test_no_change_of_the_secret_begins_with_a_dead_folder(shell, capsys):
    shell.lose_key_of("ca2/cluster_secret")
    before = files_in(shell.folder)

    assert (shell.run("secret", "change", f"-dir={shell.folder}", "ca1"), files_in(shell.folder)) == (1, before)
    error = capsys.readouterr().err
    assert "Nothing was changed" in error
    assert "secret import" in error


@pytest.mark.slow
def test_a_folder_moves_to_another_key_also_after_an_interruption(shell, capsys):
    shell.lose_key_of("ca2/cluster_secret", "former.secrets")  # ca1 has the new key already
    seal = ("secret", "seal", f"-dir={shell.folder}")
    assert shell.run(*seal) == 1
    assert "-old-open-with" in capsys.readouterr().err

    for _ in range(2):
        assert shell.run(*seal, f"-old-open-with={shell.deleted.commands['open_with']}") == 0

    assert [check.remedy for check in shell.checks()] == [""]
    assert not leaks(files_in(shell.folder), shell.secret, FORMER)


def test_a_folder_without_commands_is_never_called_sealed(tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}/plain", "ca1=127.0.0.1"], {}) == 0

    assert main(["secret", "seal", f"-dir={tmp_path}/plain"], {}) == 1

    assert "has no commands" in capsys.readouterr().err


@pytest.mark.slow
def test_a_plain_copy_is_whole_or_missing_and_replaces_nothing(shell, tmp_path, capsys):
    safe = tmp_path / "safe"
    safe.mkdir()
    unseal = ("secret", "unseal", f"-dir={shell.folder}")
    before = files_in(shell.folder)
    assert shell.run(*unseal, f"-out={safe}/first") == 0
    assert (safe / "first/former.secrets").read_text().split() == [shell.secret, FORMER]
    assert (safe / "first").stat().st_mode & 0o777 == 0o700
    copied = files_in(safe)

    assert shell.run(*unseal, f"-out={safe}/first") == 1
    assert "give a new directory" in capsys.readouterr().err
    assert [shell.run(*unseal, f"-out={out}") for out in ("", shell.folder / "inside")] == [1, 1]
    shell.service.before("open", DOWN)
    assert shell.run(*unseal, f"-out={safe}/second") == 1

    assert (files_in(safe), files_in(shell.folder)) == (copied, before)


@pytest.mark.slow
def test_a_dead_former_secret_prevents_no_plain_copy_of_the_present_secret(shell, tmp_path, capsys):
    unseal = ("secret", "unseal", f"-dir={shell.folder}")
    shell.lose_key_of("former.secrets")

    assert shell.run(*unseal, f"-out={tmp_path}/copy") == 0

    assert "former.secrets does not open" in capsys.readouterr().err
    assert shell.file("../copy/ca1/cluster_secret").lines() == (Secret(shell.secret),)
    assert shell.file("../copy/former.secrets").lines() == shell.file("former.secrets").lines()
    shell.lose_key_of("ca2/cluster_secret")
    assert shell.run(*unseal, f"-out={tmp_path}/second") == 1


@pytest.mark.slow
@pytest.mark.parametrize("sample", BUILTIN, ids=lambda sample: sample.path.name)
def test_a_backup_with_a_former_secret_is_restored_for_servers_that_never_get_it(shell, tmp_path, capsys, sample):
    former = shell.file("former.secrets")
    former.write([shell.secret, sample.secret, FORMER])
    backup = sample.path / "backup.snap"
    init = ("init", f"-restore={backup}", f"-config-dir={shell.folder}/ca1", f"-out={tmp_path}/new", "ca1=127.0.0.1")
    assert shell.run(*init) == 1
    assert "-former-secrets=" in capsys.readouterr().err

    assert shell.run(*init, f"-former-secrets={former.path}") == 0

    def checked(file, secret):
        found = verify(file.read_bytes(), SnapshotKeys(Keyring([decode_secret(secret)])))
        return found.meta.saved_at, with_sealed_values(found.state, dict.fromkeys(sealed_values(found.state), b"x"))

    (copy,) = tmp_path.glob("new/ca1/data/*")
    assert checked(copy, shell.secret) == checked(backup, sample.secret)
    assert shell.file("../new/ca1/cluster_secret").read() == [shell.secret]
    assert shell.file("../new/former.secrets").read() == former.read()
    assert not leaks(files_in(tmp_path / "new"), *former.read())


@pytest.mark.slow
def test_every_restore_keeps_the_former_secrets_also_those_that_do_not_open(shell, tmp_path, capsys):
    sample = BUILTIN[-1]
    shell.file("ca1/cluster_secret").write([sample.secret])
    shell.lose_key_of("former.secrets")
    sources = (f"-restore={sample.path}/backup.snap", f"-config-dir={shell.folder}/ca1")

    assert shell.run("init", *sources, f"-out={tmp_path}/new", "ca1=127.0.0.1") == 0

    assert shell.file("../new/former.secrets").lines()[1:] == shell.file("former.secrets").lines()
    assert "does not open" in capsys.readouterr().err


@pytest.mark.slow
def test_unreadable_former_secrets_stop_only_a_restore_that_names_them(shell, tmp_path, capsys):
    sample = BUILTIN[-1]
    shell.file("ca1/cluster_secret").write([sample.secret])
    former = shell.folder / "former.secrets"
    former.write_bytes(bytes(range(256)))
    init = ("init", f"-restore={sample.path}/backup.snap", f"-config-dir={shell.folder}/ca1", f"-out={tmp_path}/new")

    assert shell.run(*init, f"-former-secrets={former}", "ca1=127.0.0.1") == 1
    assert shell.run(*init, "ca1=127.0.0.1") == 0

    assert "Warning: the former secrets are not copied" in capsys.readouterr().err


def test_unreadable_former_secrets_do_not_fail_a_new_backup(shell):
    (shell.folder / "former.secrets").write_bytes(bytes(range(256)))

    present, former = shell.checks()

    assert (present.remedy, former.name, "cannot be read" in former.result) == ("", "old backups", True)


def test_reload_succeeds_if_an_older_server_needs_a_restart_for_its_new_secret(shell):
    kept = {"Setting": "cluster_secret", "Remedy": "restart the agent to use it"}
    shell.server.answers(json.dumps({"Changed": [], "Kept": [kept]}))

    assert shell.run("reload") == 0


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("setting", "remedy", "code"),
    [
        (
            "cluster_secret",
            {"Remedy": "do this", "RemedyCode": {"Code": "SecretNotOpened", "Values": {"reason": "x"}}},
            1,
        ),
        ("cluster_secret", {"Remedy": "the server goes on, but its next start could not open the secret: x"}, 1),
        ("ports", {"Remedy": "do this"}, 0),
    ],
    ids=["with a code", "release 0.4.0", "another setting"],
)
def test_reload_fails_if_the_next_start_would(shell, setting, remedy, code):
    shell.server.answers(json.dumps({"Changed": [], "Kept": [{"Setting": setting, **remedy}]}))

    assert shell.run("reload") == code


@pytest.mark.slow
def test_a_plain_copy_restores_an_older_backup_without_the_key_service(shell, tmp_path, capsys):
    sample = BUILTIN[-1]
    shell.file("former.secrets").write([sample.secret])
    copy = tmp_path / "copy"
    assert shell.run("secret", "unseal", f"-dir={shell.folder}", f"-out={copy}") == 0
    shell.service.program.unlink()
    init = ("init", f"-restore={sample.path}/backup.snap", f"-out={tmp_path}/new", "ca1=127.0.0.1")
    assert shell.run(*init, f"-config-dir={shell.folder}/ca1") == 1
    assert "give -secret-file" in capsys.readouterr().err

    assert shell.run(*init, f"-secret-file={copy}/ca1/cluster_secret", f"-former-secrets={copy}/former.secrets") == 0


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_plain_folder_imports_a_secret_that_windows_has_saved(shell, tmp_path, encoding):
    assert shell.run("init", f"-out={tmp_path}/plain", "ca1=127.0.0.1") == 0
    old = (tmp_path / "plain/ca1/cluster_secret").read_text().strip()
    (tmp_path / "given").write_text(f" {shell.secret}\r\n\r\n", encoding=encoding)

    assert shell.run("secret", "import", f"-dir={tmp_path}/plain", f"{tmp_path}/given") == 0

    assert (tmp_path / "plain/former.secrets").read_text().split() == [shell.secret, old]
