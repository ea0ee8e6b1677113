"""The blocks ``secret`` of the signer."""

import json

import pytest

from caserver.errors import InvalidConfig
from caserver.host.signer.secret_blocks import SECRETS_MAX, SecretBlock, ServicePort
from caserver.host.signer.settings import read_settings

BASE = 'servers = ["https://caserver:8501"]\nkubernetes {\n address = "https://api:6443"\n namespace = "caserver"\n}\n'
WEB = 'secret "shop/web-tls" { service = "web" }\n'


def read(tmp_path, text, base=BASE):
    (tmp_path / "signer.hcl").write_text(base + text)
    return read_settings([str(tmp_path)], {})


def test_a_block_names_a_secret_its_service_and_its_checks(tmp_path):
    text = (
        'secret "shop/web.tls" {\n service = "web"\n check = ["web:8443", "ingress/traefik:websecure", "web:8443"]\n}'
    )
    settings = read(tmp_path, text)

    checks = ServicePort("shop", "web", "8443"), ServicePort("ingress", "traefik", "websecure")
    assert settings.secrets == (SecretBlock("shop", "web.tls", "web", checks),)
    assert settings.secret_delay == 120


@pytest.mark.parametrize(
    ("text", "serves_pods"),
    [
        (WEB, False),
        ("", True),
        (WEB + 'namespace "a" { prefix = "a-" }', True),
        (WEB + 'service "a" { accounts = ["a/a"] }', True),
    ],
)
def test_secrets_alone_need_no_pod_certificates(tmp_path, text, serves_pods):
    assert read(tmp_path, text).serves_pods is serves_pods


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (
            'secret "web-tls" { service = "web" }',
            'secret.web-tls: not the name of a Secret; write it as "NAMESPACE/NAME"',
        ),
        ('secret "shop/Web" { service = "web" }', "not the name of a Secret"),
        ('secret "shop/web..tls" { service = "web" }', "not the name of a Secret"),
        (f'secret "shop/{"a" * 254}" {{ service = "web" }}', "not the name of a Secret"),
        ('secret "shop/web" { }', 'secret.shop/web.service: missing; add service = "NAME"'),
        ('secret "shop/web" { service = "" }', "secret.shop/web.service: "),
        ('secret "shop/web" { service = "a/b" }', "the service has a slash in its name"),
        ('secret "shop/web" {\n service = "web"\n checks = ["web:443"]\n}', "check"),
        (
            'secret "shop/web" {\n service = "web"\n check = "web"\n}',
            '"web" is not a Service of Kubernetes with a port',
        ),
        ('secret "shop/web" {\n service = "web"\n check = "web.shop.svc:443"\n}', 'write it as "web:8443"'),
        (WEB + 'secret "team/web" { service = "web" }', "web also has a Secret in the namespace shop; give each"),
        (WEB + "secret_delay = 90", 'secret_delay: 90 has no unit; write "90s"'),
        (WEB + 'secret_delay = "2h"', "secret_delay: 2h"),
        (WEB + 'secret_delay = "0s"', "secret_delay: 0s is too short"),
    ],
)
def test_a_fault_names_the_field_and_the_remedy(tmp_path, text, fault):
    with pytest.raises(InvalidConfig) as error:
        read(tmp_path, text)

    assert fault in error.value.detail


def test_the_namespace_of_the_lease_must_be_a_namespace(tmp_path):
    with pytest.raises(InvalidConfig, match=r'kubernetes\.namespace: "a/b" is not a namespace'):
        read(tmp_path, WEB, BASE.replace('"caserver"', '"a/b"'))


def test_one_signer_has_a_limit_of_secrets(tmp_path):
    def with_secrets(count):
        blocks = {f"shop/tls-{number}": {"service": "web"} for number in range(count)}
        (tmp_path / "secrets.json").write_text(json.dumps({"secret": blocks}))
        return read(tmp_path, "")

    assert len(with_secrets(SECRETS_MAX).secrets) == 2000
    with pytest.raises(InvalidConfig, match="there are 2001 Secrets; give one signer at most 2000"):
        with_secrets(SECRETS_MAX + 1)
