"""pkilint checks one certificate of each profile against RFC 5280 and its updates."""

from datetime import UTC, datetime
from fnmatch import fnmatchcase

import pytest

from caserver.common.environment import SystemEntropy
from caserver.common.key_types import MLDSA_KEYS
from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.node_identity import NodeIdentity
from tests.features.post_quantum.rig import CA, MLDSA, able_fleet, configure
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.pods import pod, sign
from tests.testkit.api.revoking import read
from tests.testkit.keys import private_key
from tests.testkit.programs.openbao import unique
from tests.testkit.rigs.nodes import KEYRING, split_chain
from tests.testkit.rigs.vault_leader import leading

pytestmark = pytest.mark.slow

NAMES = {"LeafDNSNames": "{service}.mesh.internal", "LeafCommonName": "{service}.mesh.internal"}

# The exceptions, each with its reason.
# pkilint accepts only some schemes, such as https. The X509-SVID standard requires this one.
SPIFFE = 'pkix.invalid_uri_syntax: Invalid URI syntax: "spiffe://*"'
# As in Consul, the ID is the SHA-256 of the whole SubjectPublicKeyInfo. RFC 5280 4.2.1.2 allows any method.
KEY_ID = "pkix.unknown_subject_key_identifier_calculation_method: *"
# RFC 8813 and RFC 3279 forbid these usages. They are Consul's, and programs may rely on the released profile.
_PRESENT = "Prohibited key usage value(s) present"
EC_USAGE = f"pkix.key_usage_value_prohibited_for_ec: {_PRESENT}: dataEncipherment, keyEncipherment"
RSA_USAGE = f"pkix.key_usage_value_prohibited_for_rsa: {_PRESENT}: keyAgreement"
# pkilint wants a dot in each name, but clients on a server call it as localhost.
LOCALHOST = 'pkix.invalid_domain_name_syntax: Invalid domain name syntax: "localhost"'


def findings(chain):
    """Return code and message of each notice, warning and error for the first certificate of a chain."""
    from pkilint import loader, validation  # loads slowly
    from pkilint.pkix import certificate, extension, name

    decoders = certificate.create_decoding_validators(name.ATTRIBUTE_TYPE_MAPPINGS, extension.EXTENSION_MAPPINGS)
    parts = ("issuer", "validity", "subject", "extensions", "spki")
    validators = [getattr(certificate, f"create_{part}_validator_container")([]) for part in parts]
    linter = certificate.create_pkix_certificate_validator_container(decoders, validators)
    return {
        f"{found.finding.code}: {found.message}"
        for result in linter.validate(loader.load_pem_certificate(split_chain(chain)[0], "certificate").root)
        for found in result.finding_descriptions
        if found.finding.severity <= validation.ValidationFindingSeverity.NOTICE
    }


def check(profiles, exceptions):
    """Each finding needs an exception, and each exception must occur in all profiles that its pattern matches."""
    found = {
        (profile, next((exception for exception in exceptions if fnmatchcase(finding, exception)), finding))
        for profile, chain in profiles.items()
        for finding in findings(chain)
    }
    assert found == {
        (profile, exception)
        for exception, pattern in exceptions.items()
        for profile in [name for name in profiles if fnmatchcase(name, pattern)] or [pattern]
    }


async def leaf_for(fleet, key, service="web"):
    csr = make_csr(key, ServiceID(fleet.state.trust_domain, "dc1", service).uri)
    return read(await put(fleet.world, f"{CA}/sign", {"CSR": csr}))["CertPEM"]


async def test_the_profiles_of_the_built_in_provider():
    ec_key = private_key("ec-256")
    async with able_fleet() as fleet:
        profiles = {
            "EC root": fleet.state.active_root.pem,
            "EC leaf of the cache": read(await get(fleet.world, "/v1/agent/connect/ca/leaf/web"))["CertPEM"],
            "EC leaf on P-384": await leaf_for(fleet, private_key("ec-384")),
            "RSA leaf": await leaf_for(fleet, private_key("rsa-2048")),
            "EC leaf of a pod": (await sign(fleet, pod()))["CertPEM"],
        }
        read(await configure(fleet, NAMES))
        grant = {"DNSNames": ["api.example.org"], "IPAddresses": ["10.0.0.5", "fd00::5"]}
        read(await put(fleet.world, f"{CA}/service/api", grant))
        profiles["EC leaf with granted names"] = await leaf_for(fleet, ec_key, "api")

        async def take_trial():
            (leaf,) = read(await get(fleet.world, f"{CA}/trial"))["Trial"]["Leaves"]
            profiles["ML-DSA leaf of a trial"] = leaf["Chain"]
            profiles["ML-DSA issuer of a trial"] = split_chain(leaf["Chain"])[1]

        await fleet.agent("web-1")
        for kind, settings in {
            "RSA": {"PrivateKeyType": "rsa", "PrivateKeyBits": 2048},
            "ML-DSA": MLDSA | {"LeafKeyType": "mldsa-65"},
        }.items():
            await fleet.pass_time(1)
            read(await configure(fleet, settings, "allow-unchecked", meanwhile=take_trial))
            chain = await leaf_for(fleet, ec_key)
            profiles[f"{kind} root"] = fleet.state.active_root.pem
            profiles[f"{kind} root, cross-signed"] = split_chain(chain)[1]
            profiles[f"EC leaf below {kind}"] = chain
        profiles["ML-DSA leaf"] = await leaf_for(fleet, MLDSA_KEYS[65].from_seed_bytes(bytes(32)))

    assert "ML-DSA leaf of a trial" in profiles
    check(profiles, {SPIFFE: "*", KEY_ID: "*", EC_USAGE: "EC leaf*", RSA_USAGE: "RSA leaf"})


def test_the_profiles_of_the_servers():
    https = HttpsCA(KEYRING)
    identity = NodeIdentity(KEYRING, "ca1")
    names = ["ca1.example.org", "localhost", "127.0.0.1", "::1"]
    profiles = {
        "HTTPS CA": https.pems[0],
        "HTTPS certificate": https.issue(names, datetime.now(UTC), SystemEntropy())[0],
        "CA between servers": identity._authorities_pem[0],
        "certificate between servers": identity._chain_pem,
    }

    between = "certificate between servers"
    check(profiles, {SPIFFE: between, EC_USAGE: between, LOCALHOST: "HTTPS certificate"})


async def test_the_profiles_that_vault_signs_for_us(vault):
    access = {"Address": vault.server.address, "Token": vault.server.token}
    async with leading(vault) as leader:
        await leader.put({**access, "RootPKIPath": unique("root"), "IntermediatePKIPath": unique("intermediate")})
        leaf, intermediate, crossed = split_chain((await leader.sign()).chain_pem)
        profiles = {
            "root": leader.active.pem,
            "intermediate": intermediate,
            "leaf": leaf,
            "cross-signed by us": crossed,
        }
        await leader.put({})
        profiles["cross-signed by Vault"] = split_chain((await leader.sign()).chain_pem)[1]

    check(profiles, {SPIFFE: "*", KEY_ID: "cross-signed by Vault", EC_USAGE: "leaf"})
