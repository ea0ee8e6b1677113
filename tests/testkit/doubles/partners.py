"""Other trust domains, and the routes with which a ``FakeCA`` offers their bundles and signs JWT-SVIDs."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime, timedelta
from ssl import PEM_cert_to_DER_cert

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.client.leaf import Leaf, TrustBundle
from caserver.client.model.bundles import Partner
from caserver.common.text.fields import Secret
from caserver.pki import bundle_list, jws
from caserver.pki.bundle_list import BundleList, ForeignBundle
from caserver.pki.jwt_key import JWTKey
from caserver.pki.keys import public_key_der
from caserver.pki.spiffe import ServiceID
from tests.testkit.builders.mesh import DATACENTER, LEAF_KEY
from tests.testkit.doubles.fake_ca import FakeCA, Refusal
from tests.testkit.keys import key_pem, private_key

BUNDLES, JWT, SPIFFE_BUNDLE = bundle_list.PATH, "/v1/connect/ca/jwt", "/.well-known/spiffe-bundle"
_USAGES = ("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement")
_USAGES += ("key_cert_sign", "crl_sign", "encipher_only", "decipher_only")


class TokenKey:
    """A key that signs JWT-SVIDs."""

    def __init__(self, name="k1", key_name="ec-256"):
        self.public = JWTKey(name, public_key_der(private_key(key_name).public_key()))
        self._signer = jws.Signer(private_key(key_name), "ES256", name)

    def token(self, subject, audience="db", **claims):
        expires = int(datetime.now(UTC).timestamp()) + 300
        return self._signer.sign({"sub": subject, "aud": audience, "exp": expires, **claims})


class Domain:
    """A trust domain with one root, which signs any ID. With ``like``, it copies subject and key ID of that certificate."""

    def __init__(self, name, key_name="ec-384", *, like=None, key_id=None, extension=None):
        self.name, self._key = name, private_key(key_name)
        self.jwt = TokenKey(f"key of {name}", "ec-256-b")
        self._subject = x509.Name.from_rfc4514_string(f"CN={name} {key_name}")
        self._key_id = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key())
        self._key_id, self._extension = x509.SubjectKeyIdentifier(key_id or self._key_id.digest), extension
        if like is not None:
            model = x509.load_der_x509_certificate(like)
            self._subject = model.subject
            self._key_id = model.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        self.root = self._signed(self._subject, self._key, f"spiffe://{name}", True, "key_cert_sign", self._key_id)
        self.bundle = TrustBundle(name, (self.root,))

    def leaf(self, uri="", *, is_ca=False, usage="digital_signature"):
        uri, subject = uri or f"spiffe://{self.name}/db", x509.Name.from_rfc4514_string("CN=leaf")
        issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(self._key_id)
        der = self._signed(subject, private_key(LEAF_KEY), uri, is_ca, usage, issuer)
        return Leaf(uri.rpartition("/")[2], uri, (der,), Secret(key_pem(LEAF_KEY)), 0, 1 << 32)

    def partner(self, *services):
        return Partner(services, (self.root,), (self.jwt.public,))

    def offer(self, *services, added_at=100, is_from_backup=False):
        return ForeignBundle(self.name, services, (self.root,), (self.jwt.public,), added_at, is_from_backup)

    def _signed(self, subject, key, uri, is_ca, usage, key_id):
        now, usages = datetime.now(UTC), {each: each in (usage, "digital_signature") for each in _USAGES}
        builder = x509.CertificateBuilder(
            self._subject,
            subject,
            key.public_key(),
            x509.random_serial_number(),
            now - timedelta(1),
            now + timedelta(9),
        )
        builder = builder.add_extension(x509.BasicConstraints(is_ca, None), True).add_extension(key_id, False)
        builder = builder.add_extension(x509.KeyUsage(**usages), True)
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(self._extension or names, False)
        return builder.sign(self._key, SHA256()).public_bytes(Encoding.DER)


class Federation:
    """The partners and JWT-SVIDs of a ``FakeCA``. It sends no header until the first change."""

    def __init__(self, ca: FakeCA):
        self.ca, self.partners, self.removed, self.key = ca, {}, {}, None
        self.token = ""  # the one with permissions; empty: everybody has them
        self.is_held = False  # answers with bundles wait
        self.sequence = 1
        ca.routes |= {BUNDLES: self._bundles, JWT: self._jwt, SPIFFE_BUNDLE: self._spiffe_bundle}

    def add(self, offer: ForeignBundle):
        self.change(partners={**self.partners, offer.trust_domain: offer})

    def remove(self, name, at=200):
        partners = {domain: each for domain, each in self.partners.items() if domain != name}
        self.change(partners=partners, removed={**self.removed, name: at})

    def change(self, **members):
        with self.ca.changed:
            vars(self).update(members)
            self.ca.headers[bundle_list.HEADER] = str(self.ca.index)
            self.ca.wake()

    def _bundles(self, body, token):
        self.ca.changed.wait_for(lambda: not self.is_held, 20)
        asked = json.loads(body)
        allowed = {*asked["Services"]} if self.token in ("", token) else set()
        partners = tuple(
            replace(each, services=tuple(name for name in each.services if name in asked["Services"]))
            for domain, each in self.partners.items()
            if domain in asked["Known"] or allowed & {*each.services}
        )
        removed = {domain: at for domain, at in self.removed.items() if domain in asked["Known"]}
        keys, refused = (self.key.public,) if self.key else (), tuple({*asked["Services"]} - allowed)
        version = self.ca.headers[bundle_list.HEADER]
        return msgspec.json.encode(BundleList(version, self.ca.trust_domain, keys, partners, removed, refused))

    def _jwt(self, body, _token):
        asked, now = json.loads(body), self.ca.clock.now()
        if self.key is None:
            return Refusal(409, "JWT-SVIDs are off")
        if error := self.ca.denied.get(asked["Service"]):
            return Refusal(403, error)
        uri = ServiceID(self.ca.trust_domain, DATACENTER, asked["Service"]).uri
        token = self.key.token(uri, asked["Audiences"])
        times = {"IssuedAt": now, "ExpiresAt": now + timedelta(minutes=5)}
        return msgspec.json.encode({"Token": token, "ServiceURI": uri, "KeyID": self.key.public.id, **times})

    def _spiffe_bundle(self, *_):
        roots = (base64.b64encode(PEM_cert_to_DER_cert(each.pem)).decode() for each in self.ca.roots)
        keys = [{"use": "x509-svid", "x5c": [each]} for each in roots]
        return json.dumps({"spiffe_sequence": self.sequence, "keys": keys}).encode()
