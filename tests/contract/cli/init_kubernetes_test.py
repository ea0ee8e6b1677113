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


@pytest.mark.parametrize("word", ["ca1=10.0.0.1", "-add", "-domain=mesh.internal", "-restore=backup.snap"])
def test_it_refuses_what_would_have_no_effect(word, tmp_path, capsys):
    assert main(["init", "-kubernetes", f"-out={tmp_path}/new", word], {}) == 1

    assert f"remove {word.partition('=')[0]}" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_it_needs_a_directory(capsys):
    assert main(["init", "-kubernetes"], {}) == 1
    assert "give -out=DIR" in capsys.readouterr().err
