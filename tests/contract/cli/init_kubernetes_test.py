"""``caserver init -kubernetes`` writes the secrets of a new cluster, also as a manifest, or nothing."""

import base64
import stat

import kubernetes_validate
import pytest
import yaml

from caserver.cli import main
from caserver.pki.certificates import load_certificate
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.snapshot_checks import verify
from tests.releases.samples import BUILTIN
from tests.testkit.processes.cluster import keygen


def test_the_manifest_has_the_secrets_of_the_files_in_a_restricted_namespace(tmp_path, capsys):
    out = tmp_path / "secrets"

    assert main(["init", "-kubernetes", f"-out={out}"], {}) == 0

    secret, token, https_ca = (
        (out / each).read_text() for each in ("cluster_secret", "management.token", "https-ca.pem")
    )
    namespace, *secrets = documents = list(yaml.safe_load_all((out / "kubernetes.yaml").read_text()))
    assert all(
        kubernetes_validate.validate(each, kubernetes_validate.latest_version(), strict=True) for each in documents
    )
    assert namespace["metadata"] == {"name": "caserver", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    assert {
        (each["metadata"]["namespace"], each["metadata"]["name"], key): base64.b64decode(value).decode()
        for each in secrets
        for key, value in each["data"].items()
    } == {
        ("caserver", "caserver-cluster", "cluster_secret"): secret,
        ("caserver", "caserver-management", "management.token"): token,
        ("caserver", "caserver-https", "ca.crt"): https_ca,
    }
    (of_the_servers,) = HttpsCA(Keyring([decode_secret(secret.strip())])).pems
    assert load_certificate(https_ca).public_key() == load_certificate(of_the_servers).public_key()
    assert {each.name for each in (out, *out.iterdir()) if stat.S_IMODE(each.stat().st_mode) & 0o077} <= {
        "https-ca.pem"
    }
    printed = capsys.readouterr().out
    assert secret.strip() not in printed
    assert token.strip() not in printed


def test_it_never_replaces_secrets(tmp_path, capsys):
    assert main(["init", "-kubernetes", f"-out={tmp_path}"], {}) == 0
    before = {each: each.read_bytes() for each in tmp_path.iterdir()}

    assert main(["init", "-kubernetes", f"-out={tmp_path}"], {}) == 1

    assert "is not empty" in capsys.readouterr().err
    assert {each: each.read_bytes() for each in tmp_path.iterdir()} == before


@pytest.mark.parametrize("word", ["ca1=10.0.0.1", "-add", "-domain=mesh.internal", "-secret-file=secret"])
def test_it_refuses_what_would_have_no_effect(word, tmp_path, capsys):
    assert main(["init", "-kubernetes", f"-out={tmp_path}/new", word], {}) == 1

    assert f"remove {word.partition('=')[0]}" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_it_needs_a_directory(capsys):
    assert main(["init", "-kubernetes"], {}) == 1
    assert "give -out=DIR" in capsys.readouterr().err


def check_backup(tmp_path, secret, *flags, backup=BUILTIN[-1].path / "backup.snap"):
    (tmp_path / "secret").write_text(secret)
    words = [f"-restore={backup}", f"-secret-file={tmp_path}/secret", f"-out={tmp_path}/checked", *flags]
    return main(["init", "-kubernetes", *words], {})


def test_a_backup_of_the_same_secret_is_copied_and_described(tmp_path, capsys):
    sample = BUILTIN[-1]

    assert check_backup(tmp_path, f"{keygen()}\n{sample.secret}\n") == 0

    (copy,) = (tmp_path / "checked").iterdir()
    assert (copy.name, copy.read_bytes()) == ("backup.snap", (sample.path / "backup.snap").read_bytes())
    state = verify(copy.read_bytes(), SnapshotKeys(Keyring([decode_secret(sample.secret)]))).state
    assert f"The servers begin with the CA {state.trust_domain}" in capsys.readouterr().out


def test_a_backup_of_a_former_secret_is_refused_and_then_sealed_for_the_pods(tmp_path, capsys):
    secret = keygen()
    assert check_backup(tmp_path, secret) == 1
    assert "repeat the command with -former-secrets=FILE" in capsys.readouterr().err
    assert not (tmp_path / "checked").exists()
    (tmp_path / "former").write_text(BUILTIN[-1].secret)

    assert check_backup(tmp_path, secret, f"-former-secrets={tmp_path}/former") == 0

    data = (tmp_path / "checked/backup.snap").read_bytes()
    assert verify(data, SnapshotKeys(Keyring([decode_secret(secret)]))).state.active_root


@pytest.mark.parametrize(
    ("secret", "backup", "said"),
    [
        ("", "backup.snap", "-secret-file"),
        ("no-secret", "backup.snap", "is not a cluster secret"),
        (None, "missing", "-restore="),
    ],
)
def test_a_wrong_file_for_a_restore_is_refused(tmp_path, capsys, secret, backup, said):
    sample = BUILTIN[-1]

    assert check_backup(tmp_path, sample.secret if secret is None else secret, backup=sample.path / backup) == 1

    assert said in (printed := capsys.readouterr().err)
    assert "no-secret" not in printed
    assert not (tmp_path / "checked").exists()


def test_a_restore_needs_the_secret(tmp_path, capsys):
    assert main(["init", "-kubernetes", "-restore=backup.snap", f"-out={tmp_path}"], {}) == 1
    assert "needs -secret-file" in capsys.readouterr().err
