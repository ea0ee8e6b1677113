"""Reading CA configurations: Consul's rules and messages, and our additional checks."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs
from msgspec.structs import replace

from caserver.common.text.fields import REDACTED, Secret
from caserver.errors import Corrupt, InvalidConfig
from caserver.server.ca_settings.configuration import CAConfiguration, Update, same_meaning, seal
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.state.stored.model import HOUR, Effective
from tests.testkit.builders.formats import open_stored, parse_initial, parse_update
from tests.testkit.builders.opened_keys import stored_text

KEYRING = Keyring([b"k" * 32])
NONCE = b"n" * 12
KEY = "-----BEGIN EC PRIVATE KEY-----\nc2VjcmV0LWtleQ==\n-----END EC PRIVATE KEY-----\n"
CERT = "-----BEGIN CERTIFICATE-----\ncm9vdA==\n-----END CERTIFICATE-----\n"
OTHER_KEY = KEY.replace("c2Vj", "b3Ro")
OTHER_CERT = CERT.replace("cm9v", "b3Ro")
CLUSTER_ID = "4a2b8c1e-7c65-4a39-a1b2-0123456789ab"
PROVIDER = "error configuring provider: "
DECODE = PROVIDER + "error decoding config: 1 error(s) decoding:\n\n* "
BODY = "Bad request: Request decode failed: "


def update(
    config: object, *, stored: CAConfiguration | None = None, cluster_id: str | None = None, **top: object
) -> Update:
    return parse_update(
        json.dumps({"Provider": "consul", "Config": config, **top}), stored=stored, cluster_id=cluster_id
    )


def refusal(body: str, stored: CAConfiguration | None = None, cluster_id: str | None = None) -> str:
    with pytest.raises(InvalidConfig) as caught:
        parse_update(body, stored=stored, cluster_id=cluster_id)
    return caught.value.detail


def config_refusal(config: object, stored: CAConfiguration | None = None) -> str:
    return refusal(json.dumps({"Provider": "consul", "Config": config}), stored)


OWN_ROOT = update({"PrivateKey": KEY, "RootCert": CERT}).configuration
KEY_ALONE = update({"PrivateKey": KEY}).configuration
GENERATED = update({}).configuration


class TestAccepted:
    @pytest.mark.parametrize(
        ("config", "expected"),
        [
            ({}, Effective()),
            (None, Effective()),
            ({"LeafCertTTL": None}, Effective()),
            ({"LeafCertTTL": "72h0m0s"}, Effective()),
            ({"LeafCertTTL": "1h"}, Effective(leaf_ttl=HOUR)),
            ({"leaf_cert_ttl": "26h"}, Effective(leaf_ttl=26 * HOUR)),
            ({"leafcertttl": "25h"}, Effective(leaf_ttl=25 * HOUR)),
            ({"LeafCertTTL": 3_600_000_000_000}, Effective(leaf_ttl=HOUR)),
            ({"LeafCertTTL": 3_600_000_000_000.0}, Effective(leaf_ttl=HOUR)),
            ({"LeafCertTTL": "8760h", "IntermediateCertTTL": "26280h"}, Effective(8760 * HOUR, 26280 * HOUR)),
            ({"IntermediateCertTTL": "87600h"}, Effective(intermediate_ttl=87600 * HOUR)),
            ({"RootCertTTL": "9000h"}, Effective(root_ttl=9000 * HOUR)),
            ({"RotationPeriod": 7_776_000_000_000_000}, Effective(rotation_period=2160 * HOUR)),
            ({"CSRMaxPerSecond": 1, "CSRMaxConcurrent": 2}, Effective(csr_max_per_second=1, csr_max_concurrent=2)),
            ({"CSRMaxPerSecond": "0.5"}, Effective(csr_max_per_second=0.5)),
            (
                {"PrivateKeyType": "rsa", "PrivateKeyBits": 4096},
                Effective(private_key_type="rsa", private_key_bits=4096),
            ),
            ({"PrivateKeyBits": "384"}, Effective(private_key_bits=384)),
            ({"SkipValidate": False}, Effective()),
            ({"LeafDNSNames": [], "LeafCommonName": ""}, Effective()),
            (
                {"LeafDNSNames": "{service}.a, {service}.b", "leaf_common_name": "{service}.b"},
                Effective(leaf_domains=("a", "b"), subject_domain="b"),
            ),
            ({"LeafDNSNames": ["{service}.b", "{service}.a", "{service}.b"]}, Effective(leaf_domains=("a", "b"))),
            ({"leaf_dns_names": "{service}.b, {service}.a"}, Effective(leaf_domains=("a", "b"))),
        ],
    )
    def test_effective_values(self, config: Any, expected: Effective):
        assert update(config).configuration.effective == expected

    def test_top_level_in_any_case_and_both_spellings_of_force(self):
        body = '{"provider":"consul","CONFIG":{},"State":null,"createIndex":1,"modifyindex":7,"force_without_cross_signing":true}'

        read = parse_update(body, stored=None)

        assert (read.modify_index, read.configuration.force_without_cross_signing) == (7, True)
        assert update({}, ForceWithoutCrossSigning=True).configuration.force_without_cross_signing
        assert not update({}, ForceWithoutCrossSigning=False).configuration.force_without_cross_signing

    def test_given_keeps_the_order_of_keys(self):
        config = {"RotationPeriod": "100h", "leaf_cert_ttl": "26h", "CSRMaxPerSecond": "50", "PrivateKeyBits": 384}

        assert list(update(config).configuration.given.items()) == list(config.items())

    @pytest.mark.parametrize(("given", "stored"), [(CERT.rstrip(), CERT.rstrip()), (f"text\r\n{KEY}{CERT}", CERT)])
    def test_only_the_certificate_of_root_cert_is_kept(self, given, stored):
        configuration = update({"PrivateKey": KEY, "RootCert": given}).configuration

        assert configuration.root_cert == configuration.given["RootCert"] == stored

    def test_own_cluster_id(self):
        assert update({"ClusterID": CLUSTER_ID.upper()}, cluster_id=CLUSTER_ID).configuration.cluster_id == CLUSTER_ID


class TestSecrets:
    def test_are_redacted_in_given(self):
        for config in ({"PrivateKey": KEY}, {"private_key": KEY}):
            configuration = update(config).configuration

            assert stored_text(configuration.private_key) == Secret(KEY)
            assert list(configuration.given.values()) == [REDACTED]
            assert "c2VjcmV0" not in repr(configuration)

    def test_sealed_and_opened_again(self):
        sealed = seal(OWN_ROOT, ConfigurationSeals(KEYRING), NONCE)

        assert "c2VjcmV0" not in repr(sealed)
        assert [key for key, _ in sealed.secrets] == ["PrivateKey"]
        assert open_stored(sealed, KEYRING) == structs.replace(OWN_ROOT, needs_uri=False)

    def test_need_their_key(self):
        with pytest.raises(Corrupt, match="cluster_secret"):
            open_stored(seal(OWN_ROOT, ConfigurationSeals(KEYRING), NONCE), Keyring([b"x" * 32]))

    @pytest.mark.parametrize("extra", [{}, {"PrivateKey": REDACTED}, {"PrivateKey": None}, {"PrivateKey": ""}])
    def test_redacted_or_absent_beside_the_same_certificate_keeps_the_stored_one(self, extra: dict[str, object]):
        changed = update({"RootCert": CERT.replace("\n", "\r\n"), "LeafCertTTL": "5h", **extra}, stored=OWN_ROOT)

        assert stored_text(changed.configuration.private_key) == Secret(KEY)
        assert changed.configuration.given["PrivateKey"] in (REDACTED, "", None)

    def test_redacted_alone_keeps_the_stored_one(self):
        assert update({"PrivateKey": REDACTED}, stored=KEY_ALONE).configuration == KEY_ALONE
        assert stored_text(update({"private_key": REDACTED}, stored=OWN_ROOT).configuration.private_key) == Secret(KEY)

    @pytest.mark.parametrize(
        "config", [{}, {"PrivateKey": REDACTED}, {"PrivateKey": KEY}, {"PrivateKey": "", "RootCert": ""}]
    )
    def test_the_operators_root_stays_unless_another_one_is_given(self, config: dict[str, object]):
        changed = update({"LeafCertTTL": "5h", **config}, stored=OWN_ROOT).configuration

        assert (stored_text(changed.private_key), changed.root_cert) == (Secret(KEY), CERT)
        assert changed.given == {"LeafCertTTL": "5h", "PrivateKey": REDACTED, "RootCert": CERT}
        assert update({}, stored=KEY_ALONE).configuration == KEY_ALONE
        assert update({"PrivateKey": OTHER_KEY}, stored=OWN_ROOT).configuration.root_cert is None

    def test_a_configuration_that_is_not_in_force_only_provides_redacted_secrets(self):
        def read(config: dict[str, object]) -> CAConfiguration:
            body = json.dumps({"Provider": "consul", "Config": config})
            return parse_update(body, stored=OWN_ROOT, in_force=False).configuration

        assert read({}) == GENERATED
        assert read({"RootCert": CERT}) == structs.replace(OWN_ROOT, needs_uri=True)

    @pytest.mark.parametrize("stored", [OWN_ROOT, KEY_ALONE, GENERATED, None])
    def test_certificate_without_its_key_is_refused(self, stored: CAConfiguration | None):
        assert config_refusal({"RootCert": OTHER_CERT}, stored).splitlines() == [
            PROVIDER + "must provide a private key when providing a root cert",
            "Config.PrivateKey: is missing beside RootCert; give the key of that certificate",
        ]

    def test_redacted_with_nothing_to_keep_is_refused(self):
        assert "no key is stored" in config_refusal({"PrivateKey": REDACTED}, GENERATED)
        assert "RootCert is not for the stored key" in config_refusal(
            {"PrivateKey": REDACTED, "RootCert": OTHER_CERT}, OWN_ROOT
        )

    @given(st.sampled_from([OWN_ROOT, KEY_ALONE, GENERATED]))
    def test_a_redacted_configuration_can_be_written_back(self, stored: CAConfiguration):
        shown = {
            "Provider": stored.provider,
            "Config": dict(stored.given),
            "State": None,
            "ForceWithoutCrossSigning": False,
            "CreateIndex": 5,
            "ModifyIndex": 9,
        }
        read = parse_update(json.dumps(shown), stored=stored)

        assert read.modify_index == 9
        assert same_meaning(stored, read.configuration)

    @pytest.mark.slow
    @given(
        st.text(min_size=5, max_size=40).map(lambda text: "S3CRET" + text),
        st.dictionaries(st.sampled_from(["LeafCertTTL", "X", "RootCert"]), st.integers(), min_size=1),
    )
    def test_are_not_in_error_messages(self, secret: str, rest: dict[str, object]):
        with pytest.raises(InvalidConfig) as caught:
            update({**rest, "private_key": secret, "PrivateKey": secret})

        assert "S3CRET" not in caught.value.detail


class TestKeyType:
    RSA = update({"private_key_type": "rsa", "PrivateKeyBits": 4096}).configuration

    def test_stays_if_neither_type_nor_size_is_given(self):
        changed = update({"LeafCertTTL": "5h", "PrivateKeyBits": None}, stored=self.RSA).configuration

        assert (changed.effective.private_key_type, changed.effective.private_key_bits) == ("rsa", 4096)
        assert changed.given == {"LeafCertTTL": "5h", "private_key_type": "rsa", "PrivateKeyBits": 4096}

    @pytest.mark.parametrize(
        ("config", "expected"),
        [
            ({"PrivateKeyType": "rsa"}, ("rsa", 4096)),
            ({"PrivateKeyBits": 2048}, ("rsa", 2048)),
            ({"PrivateKeyType": "ec"}, ("ec", 256)),  # the size belongs to the former type
        ],
    )
    def test_only_the_given_one_changes(self, config: dict[str, object], expected: tuple[str, int]):
        changed = update(config, stored=self.RSA).configuration

        assert (changed.effective.private_key_type, changed.effective.private_key_bits) == expected


class TestPatch:
    STORED = update({"leaf_cert_ttl": "5h", "CSRMaxPerSecond": 7, "PrivateKey": KEY, "RootCert": CERT}).configuration

    def patched(self, config: dict[str, object], **top: object) -> CAConfiguration:
        return parse_update(json.dumps({"Config": config, **top}), stored=self.STORED, patch=True).configuration

    def test_changes_only_what_it_names(self):
        changed = self.patched({"LeafCertTTL": "6h"})

        assert changed.effective == Effective(leaf_ttl=6 * HOUR, csr_max_per_second=7)
        assert same_meaning(changed, replace(self.STORED, effective=changed.effective))
        assert same_meaning(self.patched({}), self.STORED)

    def test_cross_signs_although_an_earlier_rotation_did_not(self):
        stored = replace(self.STORED, force_without_cross_signing=True)

        assert not parse_update("{}", stored=stored, patch=True).configuration.force_without_cross_signing
        assert self.patched({}, ForceWithoutCrossSigning=True).force_without_cross_signing

    def test_null_returns_a_setting_to_its_default(self):
        assert self.patched({"LeafCertTTL": None}).effective == Effective(csr_max_per_second=7)

    @pytest.mark.parametrize("key", ["PrivateKey", "root_cert"])
    def test_null_does_not_replace_the_operators_root(self, key: str):
        with pytest.raises(InvalidConfig, match="caserver rotate"):
            self.patched({key: None})


class TestMeaning:
    def test_ignores_spelling(self):
        one = update({"LeafCertTTL": "72h", "PrivateKey": KEY, "RootCert": CERT}).configuration
        two = update({"leaf_cert_ttl": "72h0m0s", "private_key": KEY + "\n", "root_cert": CERT.strip()}).configuration

        assert same_meaning(one, two)

    @pytest.mark.parametrize(
        "other",
        [
            OWN_ROOT,
            KEY_ALONE,
            update({"LeafCertTTL": "5h"}).configuration,
            update({}, ForceWithoutCrossSigning=True).configuration,
        ],
    )
    def test_sees_every_difference(self, other: CAConfiguration):
        assert not same_meaning(GENERATED, other)
        assert same_meaning(other, other)


class TestBodyFaults:
    @pytest.mark.parametrize(
        ("body", "first_line"),
        [
            ("", BODY + "invalid JSON: Expecting value: line 1 column 1 (char 0)"),
            ("hello", BODY + "invalid JSON: Expecting value: line 1 column 1 (char 0)"),
            ('{"Provider":', BODY + "invalid JSON: Expecting value: line 1 column 13 (char 12)"),
            ("null", BODY + "the body is null"),
            ('{"Provider":"consul","Config":{}} junk', BODY + "invalid JSON: Extra data: line 1 column 35 (char 34)"),
            ('{"Provider":"consul","Provider":"consul"}', BODY + 'key "Provider" is given twice in one object'),
            ('{"Provider":"consul","provider":"consul"}', BODY + 'key "provider" is given twice'),
            ('{"Provider":5}', BODY + "json: cannot unmarshal number into Go struct field .Provider of type string"),
            (
                '{"Provider":"consul","Config":"x"}',
                BODY + "json: cannot unmarshal string into Go struct field .Config of type map[string]interface {}",
            ),
            ('{"Provider":"consul","Foo":1}', BODY + 'json: unknown field "Foo"'),
            (
                '{"Provider":"consul","ForceWithoutCrossSigning":"true"}',
                BODY + "json: cannot unmarshal string into Go struct field .ForceWithoutCrossSigning of type bool",
            ),
            (
                '{"Provider":"consul","ModifyIndex":-1}',
                BODY + "json: cannot unmarshal number -1 into Go struct field .ModifyIndex of type uint64",
            ),
            (
                '{"Provider":"consul","ModifyIndex":true}',
                BODY + "json: cannot unmarshal bool into Go struct field .ModifyIndex of type uint64",
            ),
            (
                '{"Provider":"consul","State":{"a":"b"}}',
                "Bad request: Provider State is read-only. It must be omitted or identical to the current value",
            ),
            ("{}", 'could not initialize provider: unknown CA provider ""'),
            ('{"Provider":null}', 'could not initialize provider: unknown CA provider ""'),
            ('{"Provider":"Consul"}', 'could not initialize provider: unknown CA provider "Consul"'),
        ],
    )
    def test_first_line(self, body: str, first_line: str):
        assert refusal(body).splitlines()[0] == first_line

    @pytest.mark.parametrize(("body", "kind"), [("[]", "array"), ('"x"', "string"), ("5", "number")])
    def test_a_body_must_be_an_object(self, body: str, kind: str):
        assert refusal(body) == (
            f"{BODY}json: cannot unmarshal {kind} into Go value of type struct "
            r'{ ForceWithoutCrossSigningSnake bool "json:\"force_without_cross_signing\""; *structs.Alias }'
        )

    def test_a_misplaced_option_names_the_right_place(self):
        assert "go inside Config" in refusal('{"Provider":"consul","LeafCertTTL":"1h"}')

    def test_only_the_first_unknown_keys_are_reported(self):
        message = refusal(json.dumps({f"Key{number}": 1 for number in range(3000)}))

        assert "Key0: unknown key" in message
        assert len(message.splitlines()) < 100


class TestConfigFaults:
    @pytest.mark.parametrize(
        ("config", "text"),
        [
            ({"LeafCertTTL": "59m"}, PROVIDER + "leaf cert TTL must be greater or equal than 1h0m0s"),
            ({"LeafCertTTL": "0"}, PROVIDER + "leaf cert TTL must be greater or equal than 1h0m0s"),
            ({"LeafCertTTL": "-1h"}, PROVIDER + "leaf cert TTL must be greater or equal than 1h0m0s"),
            ({"LeafCertTTL": 3600}, PROVIDER + "leaf cert TTL must be greater or equal than 1h0m0s"),
            ({"LeafCertTTL": True}, PROVIDER + "leaf cert TTL must be greater or equal than 1h0m0s"),
            ({"LeafCertTTL": "8761h"}, PROVIDER + "leaf cert TTL must be less than 8760h0m0s"),
            ({"LeafCertTTL": "abc"}, DECODE + "error decoding 'LeafCertTTL': time: invalid duration \"abc\""),
            ({"LeafCertTTL": ""}, DECODE + "error decoding 'LeafCertTTL': time: invalid duration \"\""),
            ({"LeafCertTTL": "1w"}, DECODE + 'error decoding \'LeafCertTTL\': time: unknown unit "w" in duration "1w"'),
            ({"IntermediateCertTTL": "1m"}, PROVIDER + "Intermediate Cert TTL must be greater or equal than 3h"),
            (
                {"IntermediateCertTTL": "3h"},
                PROVIDER + "Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>=216h0m0s).",
            ),
            (
                {"RootCertTTL": "100h"},
                PROVIDER + "root cert TTL is set and is not greater than intermediate cert ttl. "
                "root cert ttl: 100h0m0s, intermediate cert ttl: 8760h0m0s",
            ),
            ({"RotationPeriod": ""}, DECODE + "error decoding 'RotationPeriod': time: invalid duration \"\""),
            ({"PrivateKeyType": "dsa"}, PROVIDER + "private key type must be either 'ec' or 'rsa'"),
            ({"PrivateKeyType": ""}, PROVIDER + "private key type must be either 'ec' or 'rsa'"),
            ({"PrivateKeyBits": -1}, PROVIDER + "EC key length must be one of (224, 256, 384, 521) bits"),
            ({"PrivateKeyType": "rsa"}, PROVIDER + "RSA key length must be 2048 or 4096 bits"),
            (
                {"CSRMaxPerSecond": "x"},
                DECODE + "cannot parse 'CSRMaxPerSecond' as float: strconv.ParseFloat: parsing \"x\": invalid syntax",
            ),
            (
                {"RootCert": ["x"]},
                DECODE + "'RootCert' expected type 'string', got unconvertible type '[]interface {}'",
            ),
        ],
    )
    def test_the_first_line_is_consuls(self, config: object, text: str):
        assert config_refusal(config).startswith(text + "\nConfig.")

    @pytest.mark.parametrize(
        ("config", "line"),
        [
            ({"RotationPeriod": "-1h"}, "Config.RotationPeriod: -1h0m0s is out of range; use at least 1h"),
            ({"RotationPeriod": "0s"}, "Config.RotationPeriod: 0s is out of range; use at least 1h"),
            ({"CSRMaxPerSecond": -1}, "Config.CSRMaxPerSecond: -1.0 is negative; use 0 for no limit"),
            ({"CSRMaxConcurrent": -2}, "Config.CSRMaxConcurrent: -2 is negative; use 0 for no limit"),
            ({"SkipValidate": True}, "Config.SkipValidate: would switch the checks of lifetimes off; leave it out"),
            ({"LeafTTL": "1h"}, 'Config.LeafTTL: unknown key; did you mean "LeafCertTTL"?'),
            (
                {"LeafCertTTL": "2h", "leaf_cert_ttl": "3h"},
                'Config.leaf_cert_ttl: is the same key as "LeafCertTTL"; keep one of them',
            ),
            (
                {"LeafDNSNames": ["web.service.consul", "{service}.a"]},
                (
                    'Config.LeafDNSNames: "web.service.consul" is not a template; '
                    "write {service}. and a DNS name in lower case, such as {service}.service.consul"
                ),
            ),
            (
                {"LeafDNSNames": [f"{{service}}.d{number}" for number in range(9)]},
                "Config.LeafDNSNames: has 9 templates; use at most 8",
            ),
            ({"ClusterID": "evil"}, 'Config.ClusterID: "evil" is not a UUID; leave it out to have one generated'),
        ],
    )
    def test_refuses_values_that_consul_accepts(self, config: object, line: str):
        assert config_refusal(config).splitlines()[-1] == line

    @pytest.mark.parametrize(
        ("template", "problem"),
        [
            ("{service}", "is not a template with a domain"),
            ("web.a", "is not a template with a domain"),
            ("{service}.b", "is not one of LeafDNSNames"),
            ("{service}." + "x" * 63, "leaves no room for a service"),
        ],
    )
    def test_the_common_name_is_a_short_dns_name_of_the_leaf(self, template: str, problem: str):
        config = {"LeafDNSNames": ["{service}.a", "{service}." + "x" * 63], "LeafCommonName": template}

        assert config_refusal(config).startswith(f'Config.LeafCommonName: "{template}" {problem}')

    def test_another_cluster_id_is_refused(self):
        body = json.dumps({"Provider": "consul", "Config": {"ClusterID": CLUSTER_ID.replace("4a", "5b", 1)}})

        assert "fixed at bootstrap" in refusal(body, cluster_id=CLUSTER_ID)

    def test_all_faults_are_reported_together(self):
        config = {"LeafCertTTL": "1w", "CSRMaxPerSecond": "x", "PrivateKeyBits": 7, "rotation_period": 1, "Leaf": 0}

        assert config_refusal(config).splitlines() == [
            PROVIDER + "error decoding config: 2 error(s) decoding:",
            "",
            "* cannot parse 'CSRMaxPerSecond' as float: strconv.ParseFloat: parsing \"x\": invalid syntax",
            '* error decoding \'LeafCertTTL\': time: unknown unit "w" in duration "1w"',
            'Config.LeafCertTTL: time: unknown unit "w" in duration "1w"; use a duration, such as 90s, 1h30m or 7d',
            'Config.CSRMaxPerSecond: "x" is not a number; give a number',
            "Config.rotation_period: 0s is out of range; use at least 1h",
            "Config.PrivateKeyBits: 7 does not fit an EC key; use 224, 256, 384 or 521",
            (
                "Config.Leaf: unknown key; known keys are AllowRootCertWithoutURI, AutoRotate, CSRMaxConcurrent, CSRMaxPerSecond, ClusterID, IntermediateCertTTL, "
                "LeafCertTTL, LeafCommonName, LeafDNSNames, LeafKeyType, PrivateKey, PrivateKeyBits, PrivateKeyType, RootCert, RootCertTTL, RotationPeriod, "
                "SkipValidate, TrustDomain"
            ),
        ]

    @given(st.text(max_size=60))
    def test_any_body_is_read_or_refused(self, body: str):
        with pytest.raises(InvalidConfig):
            parse_update(body, stored=None)

    @pytest.mark.slow
    @given(
        st.dictionaries(
            st.sampled_from(
                [
                    "PrivateKey",
                    "RootCert",
                    "LeafCertTTL",
                    "CSRMaxConcurrent",
                    "LeafDNSNames",
                    "PrivateKeyBits",
                    "ClusterID",
                    "SkipValidate",
                    "Z",
                ]
            ),
            st.one_of(
                st.none(),
                st.booleans(),
                st.integers(),
                st.floats(allow_nan=False, allow_infinity=False),
                st.text(max_size=4),
                st.just({}),
                st.just([1]),
            ),
        )
    )
    def test_any_value_is_read_or_refused(self, config: dict[str, object]):
        try:
            configuration = update(config, stored=OWN_ROOT).configuration
        except InvalidConfig:
            return
        assert open_stored(seal(configuration, ConfigurationSeals(KEYRING), NONCE), KEYRING) == configuration


class TestBootstrap:
    def test_defaults_in_the_order_that_consul_shows(self):
        assert list(parse_initial(None, {}).given.items()) == [
            ("IntermediateCertTTL", "8760h"),
            ("LeafCertTTL", "72h"),
            ("RotationPeriod", "2160h"),
        ]

    def test_keys_of_the_file_get_the_names_of_the_api(self):
        configuration = parse_initial(
            "consul",
            {"leaf_cert_ttl": "24h", "private_key_type": "rsa", "private_key_bits": 2048, "CSRMaxPerSecond": 10},
        )

        assert dict(configuration.given) == {
            "CSRMaxPerSecond": 10,
            "IntermediateCertTTL": "8760h",
            "LeafCertTTL": "24h",
            "PrivateKeyBits": 2048,
            "PrivateKeyType": "rsa",
            "RotationPeriod": "2160h",
        }
        assert configuration.effective.leaf_ttl == 24 * HOUR

    def test_operator_root_and_cluster_id(self):
        configuration = parse_initial(
            "consul", {"private_key": KEY, "root_cert": CERT, "cluster_id": CLUSTER_ID.upper()}
        )

        assert stored_text(configuration.private_key) == Secret(KEY)
        assert configuration.given["PrivateKey"] == REDACTED
        assert configuration.cluster_id == CLUSTER_ID
        assert open_stored(seal(configuration, ConfigurationSeals(KEYRING), NONCE), KEYRING) == structs.replace(
            configuration, needs_uri=False
        )

    @pytest.mark.parametrize(
        ("provider", "ca_config", "text"),
        [
            ("nope", {}, "nope is not a valid CA provider\n"),
            (None, {"leaf_cert_ttl": "1s"}, "leaf cert TTL must be greater or equal than 1h0m0s\n"),
            (
                None,
                {"leaf_cert_ttl": "abc"},
                "error decoding config: 1 error(s) decoding:\n\n* error decoding 'LeafCertTTL': time: invalid duration \"abc\"\n",
            ),
            (None, {"root_cert": CERT}, "must provide a private key when providing a root cert\n"),
            (None, {"cluster_id": "x"}, "cluster_id was supplied but was not a valid UUID\n"),
            (None, {"foo": 1}, "ca_config.foo: unknown key"),
            (None, {"private_key": REDACTED}, "ca_config.private_key: is <redacted> and no key is stored to keep"),
        ],
    )
    def test_faults_have_the_text_of_consuls_start(self, provider: str | None, ca_config: dict[str, object], text: str):
        with pytest.raises(InvalidConfig) as caught:
            parse_initial(provider, ca_config)

        assert caught.value.detail.startswith(text)
