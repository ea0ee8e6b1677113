"""Values and commands for partners and JWT-SVIDs. ``apply`` reads no key, so they have only a few bytes."""

from __future__ import annotations

from hypothesis import strategies as st

from caserver.pki.jwt_key import JWTKey
from caserver.server.state.stored.commands import (
    AddJWTKeys,
    AddPartner,
    RaiseSequence,
    RefreshPartner,
    RemovePartner,
    SetJWTSettings,
    SetPartnerServices,
)
from caserver.server.state.stored.federation import Bundle, Confirmed, Endpoint, Partner, Remote
from caserver.server.state.stored.jwt_issuer import JWTIssuer, JWTSettings, SigningKey

DOMAINS = ("eu.example", "asia.example")
REMOTE = Remote(("aa",), "id", ("ca:8501",), (("bb", 1),), 3, (b"lost",), 5, Confirmed(("cc",), ("k1",), ("dd",)))


def partner(domain=DOMAINS[0], services=("web",), root=b"root"):
    return Partner(domain, services, Endpoint("https_web", ("https://eu.example/",)), Bundle((root,), sequence=1))


def signing_key(name, at=0):
    return SigningKey(JWTKey(name, b"public"), "ES256", f"8 bytes:sealed {name}".encode(), at)


def added_at(state, domain):
    present = state.federation.partners.get(domain) if state.federation else None
    return present.added_at if present else 0


def next_keys(state, request_id, at, *, rotates=True):
    """Return the command that makes the first keys, or otherwise rotates."""
    issuer = state.jwt or JWTIssuer()
    keys = tuple(signing_key(f"{request_id} {number}", at) for number in range(1 if issuer.keys else 2))
    return AddJWTKeys(request_id, at, issuer.index, keys, rotates and bool(issuer.keys))


def fitting(state, request_id, at, chance):
    """Return a command that the state probably accepts."""
    domain, settings = chance.choice(DOMAINS), state.jwt.settings if state.jwt else None
    head, bundle = (request_id, at, added_at(state, domain)), Bundle((chance.choice([b"root", b"other"]),))
    changes = [SetPartnerServices(*head, domain, ("db",)), RemovePartner(*head, domain)]
    changes.append(RefreshPartner(at, domain, head[2], bundle, chance.choice([None, REMOTE])))
    keys = [next_keys(state, request_id, at, rotates=each) for each in (True, True, False)]
    wanted = chance.choice([JWTSettings(), JWTSettings("https://id.example", 60, "RS256"), settings and None])
    return chance.choice(
        [
            AddPartner(*head, partner(domain)),
            RaiseSequence(at),
            SetJWTSettings(request_id, at, settings, wanted),
            *(changes if head[2] else ()),
            *(keys if settings else ()),
        ]
    )


_ids, _numbers, _domains = st.sampled_from(["", "r1", "r2", "r3"]), st.integers(-1, 3), st.sampled_from(DOMAINS)
_settings = st.none() | st.just(JWTSettings())
_keys = st.lists(st.builds(signing_key, _ids), max_size=3).map(tuple)
COMMANDS = (
    st.builds(AddPartner, _ids, _numbers, _numbers, st.builds(partner, _domains)),
    st.builds(SetPartnerServices, _ids, _numbers, _numbers, _domains, st.just(("db",))),
    st.builds(RemovePartner, _ids, _numbers, _numbers, _domains),
    st.builds(RefreshPartner, _numbers, _domains, _numbers, st.just(Bundle()), st.sampled_from([None, REMOTE])),
    st.builds(RaiseSequence, _numbers),
    st.builds(SetJWTSettings, _ids, _numbers, _settings, _settings),
    st.builds(AddJWTKeys, _ids, _numbers, _numbers, _keys, st.booleans()),
)
