import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple, replace

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, CommitUnknown, Conflict, InvalidRequest, NotLeader, RateLimited, Unavailable
from caserver.pki.post_quantum.library import TLSLibrary
from caserver.pki.post_quantum.trial import Trial, TrialLeaf
from caserver.server.acl.permissions import Caller
from caserver.server.ca_settings.comparison import SettingChange
from caserver.server.holders.findings import FullFinding, Group
from caserver.server.holders.pods import Pod, PodReceipt, Signer
from caserver.server.holders.receipt import Receipt
from caserver.server.node.frames import VERSION, decode_answer, decode_request, encode_answer, encode_request
from caserver.server.operations import acl, ca, cluster, federation, grants, health, jwts, login, post_quantum, receipts
from caserver.server.operations.ca import SignLeaves
from caserver.server.operations.former_health import Condition, Fault
from caserver.server.operations.pods import PodKey, SignForPods
from caserver.server.operations.request import Answer, Failure, Request
from caserver.server.operations.revocation import DismissHolders, HoldersDismissed, Orders
from caserver.server.operations.table import OPERATIONS
from caserver.server.state.stored.acl import ACLMode, Grant, Policy, ServiceIdentity, Token
from caserver.server.state.stored.federation import Endpoint
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import ServiceGrant, Stolen
from tests.testkit.builders import acl_states

HUSH = "hush-hush"
SECRET = Secret(HUSH)
CALLER = Caller(token=SECRET, source="n1 10.0.0.9:5", request_id="0a")
LEAF = ca.IssuedLeaf(
    serial=1 << 127,
    chain_pem="-----BEGIN CERTIFICATE-----\nMII=\n-----END CERTIFICATE-----\n",
    service="é <web>",
    service_uri="spiffe://x.consul/ns/default/dc/dc1/svc/%C3%A9%20%3Cweb%3E",
    not_before=1_700_000_000,
    not_after=1_700_259_200,
    root_id="aa:bb",
    epoch=3,
    index=33,
)
SERVER = cluster.ServerStatus("n2", True, False, True, False, -1.0, 7, 2, 1_700_000_000, "0.1.0")
CLEANUP = ca.CleanupDetails("3-aabbccdd", "vault", "https://v", "team", "inter", ("a key", "x"), 17, "down")
EXPIRY = ca.Expiry("Vault token", "Renew it", 7, 9, automatic=True, problem="sealed", notice_from=3)
TOKEN = Token(
    "a1", b"\xff" * 32, "mine", ("p1",), (ServiceIdentity("web", ("dc1",)),), False, 5, None, "m1", "sub", 7, 8
)
POLICY = Policy("p1", "web", "", 'service "web" {}', (Grant("service", "write", "web"),), ("dc1",), 7, 8)
METHOD = acl_states.auth_method(jwks={"keys": [{"kty": "EC"}]}, claim_mappings={"/a/b": "c"})
RULE = acl_states.binding_rule()
TOKEN_FIELDS = acl.TokenFields(
    "a1", SECRET, "mine", (("p1", ""), ("", "web")), (ServiceIdentity("web"),), True, 9, 60.5
)

PLAN = ca.Plan(
    ca.Effect.ROTATE,
    7,
    "Provider changes",
    steps=("Generate a root.",),
    changes=(SettingChange("LeafCertTTL", "72h", "24h", omitted=True),),
    rotation=ca.RootChange("aa", "", True, 2, 1200, 2000, 40, 1_800_000_000),
)

RECEIPT = Receipt("web", 1 << 150, "aa", 7, 1, 2, "address ::1", "p1", 1.5, 1.75)
POD = Pod("c1", "prod", "shop", "web-1", "u1", "deployment/web", 1)
RECEIPTS = receipts.ReceiptPage("p1", 0, 1, False, (RECEIPT,), ("p2", 3), 0, (0, 0))
REQUESTS: list[Request[Any]] = [
    SignLeaves(("pem",)),
    ca.SignForClients((ca.ServiceKey("web", b"\xff key", SECRET, "10.0.0.1:9"), ca.ServiceKey("db", b"", None, ""))),
    ca.ChangeConfiguration(SECRET, patch=True, cas=7, force=True, dry_run=True),
    ca.RotateRoot(without_cross_signing=True, cas=7),
    ca.RenewIntermediate(dry_run=True),
    ca.UndoRotation(),
    ca.MakeCSR(discard=True),
    ca.MakeCSR(subject="/O=Example"),
    ca.InstallChain("pem"),
    ca.DistrustRoot(root_id="aa"),
    ca.ShortenChains("aa", dry_run=True),
    ca.WithdrawRoot("aa", dry_run=True),
    ca.Revoke(Stolen("host", "web-1"), ca.RevocationStep.SHORTEN, force=True),
    ca.Revoke(None, orders=Orders(settle=1.5, skip_away=True)),
    ca.ReadRevocation(),
    DismissHolders("web-1"),
    ca.ChangeDenial("web", denied=True),
    ca.ReadCleanups(),
    ca.ReadForecast(consistent=True),
    ca.ReadCertificates(),
    receipts.ExchangeReceipts(RECEIPTS),
    receipts.ExchangeReceipts(
        replace(
            RECEIPTS,
            pod_receipts=(PodReceipt(*astuple(RECEIPT), POD, 9, "bb"),),
            signers=(Signer("c1", "token a1", "a1", 1, 2.5),),
        )
    ),
    SignForPods((PodKey(ca.Terms("web", 3600), "u1", public_key=b"\xff key", proof=b"\0"),)),
    ca.AbandonCleanup("3-aabbccdd"),
    cluster.AdmitRestore(),
    cluster.StageRestore(0, SECRET, ("key",)),
    cluster.CommitRestore(3, "digest"),
    cluster.AbortRestore(),
    cluster.ReadIndex(consistent=True),
    cluster.ReadServers(),
    cluster.TransferLeadership(None, "n1"),
    cluster.AddPeer("n4", "::1", 8300),
    cluster.RemovePeer("", "[::1]:8300"),
    cluster.ReadAudit(8),
    cluster.FinishUpgrade(),
    cluster.ReadBackups(),
    health.ReadProblems(),
    health.ReadCondition(tries=False, names_methods=True),
    health.CountFindings(),
    cluster.CheckKey("pkcs11", "label", b"public key"),
    cluster.ReadDeviceUse(),
    acl.OfferACLMode(False, SECRET, b"h" * 32),
    acl.ChangeACLMode(True, "deny"),
    acl.BootstrapACL("a1", SECRET),
    acl.CreateToken("a1", SECRET, TOKEN_FIELDS),
    acl.UpdateToken("a1", TOKEN_FIELDS),
    acl.CloneToken("a1", "a2", SECRET, ""),
    acl.RemoveToken("a1"),
    acl.CreatePolicy("p1", acl.PolicyFields("", "web", "", "", ("dc1",))),
    acl.UpdatePolicy("p1", acl.PolicyFields()),
    acl.RemovePolicy("p1"),
    login.PutAuthMethod(METHOD, "jwt"),
    login.RemoveAuthMethod("m1"),
    login.CreateBindingRule(RULE),
    login.UpdateBindingRule(RULE),
    login.RemoveBindingRule("b1"),
    login.LogIn("m1", SECRET, {"pod": "web-1"}, "a1", SECRET),
    login.LogOut(),
    login.CreateJoinToken("h1", SECRET, ("web",), "", 60),
    login.EnsureInvited("web-1", ("web",), "", grants.Names(), "h1", SECRET, 60),
    login.Join(SECRET, None, "a1", SECRET),
    login.UpdateHost("h1", ("web",), None, ""),
    login.RemoveHost("h1"),
    login.Depart(),
    login.BeginBar("m1", "vm"),
    login.BarName("web-1"),
    login.EndBar("b1"),
    grants.ChangeGrant("db", grants.Names(("db.example.org",), None, shared=True), 900),
    grants.ChangeKeyGrant(
        "db", grants.Names(), None, key_type="mldsa-65", consent=post_quantum.Consent(("old",), True)
    ),
    grants.RenewLeaves("db"),
    post_quantum.ReadLibrary(),
    post_quantum.ReadTrial(),
    post_quantum.MakeTrial("mldsa-65", "mldsa-44"),
    federation.Federate("eu.example", Endpoint("caserver", ("https://ca:8501",)), None, ("aa",), replace=True),
    federation.ChangePartner("eu.example", ("web",)),
    federation.ReadPartners(),
    jwts.SignJWT("web", ("db",), 60),
    jwts.ChangeIssuer(enabled=True, algorithm="RS256"),
    jwts.RotateJWTKey(force=True),
]
ANSWERS: list[Answer] = [
    ca.RevocationReport(("host h1",), ("aa",), (), ("open",), None, behind=(("web", "host h2"),)),
    ca.LeavesSigned((LEAF, Failure("InvalidCSR", "no"), LEAF)),
    HoldersDismissed(Group.of([FullFinding("web", "host h2", "Away", presence="away")]), 7),
    ca.LeavesSigned(()),
    PLAN,
    ca.DenialChanged(7, 2, 1_800_000_000),
    ca.CleanupsRead((CLEANUP,)),
    ca.ForecastRead((EXPIRY,)),
    RECEIPTS,
    cluster.RestoreProgress(4, done=True),
    cluster.ReadAt(12),
    cluster.UpgradeFinished(2, 12),
    cluster.ServersRead((SERVER,)),
    cluster.KeyChecked("n2 cannot sign", signs_today=False, may_lead=True),
    health.ConditionRead(Condition("n1", True, (Fault("SigningFails", "refused", 1.5),), "", True, False)),
    health.FindingsCounted((("SigningFails", "pending", 1),)),
    health.ProblemsRead((("AuditFailed", "the disk is full"),)),
    cluster.DeviceUse(logs_in=True, refusal=b"{}", key_made_ago=0.5),
    cluster.BackupsRead((("BackupOverdue", "the disk is full"),)),
    cluster.LeadershipMoved("n2"),
    cluster.PeersChanged(("n1", "n2"), "n3 catches up"),
    cluster.AuditRead("n2", (cluster.RecentEvent(1_700_000_000, "a1", "10.0.0.1:9", "Activate root", ""),)),
    acl.ModeStored(ACLMode(enabled=True, default_allow=False), 7),
    acl.TokenWritten(TOKEN),
    acl.PolicyWritten(POLICY),
    login.AuthMethodWritten(METHOD),
    login.BindingRuleWritten(RULE),
    login.HostWritten(acl_states.host()),
    login.HostEnsured(acl_states.host(), is_changed=False),
    ca.CSRMade("pem"),
    ca.Removed(5),
    federation.PartnerChanged(5, ("warning",)),
    federation.PartnersRead(5, {"eu.example": federation.Fetched(7, "no answer")}),
    jwts.JWTSigned(Secret(HUSH), "id", "spiffe://a/b", "k1", 1, 2),
    jwts.IssuerChanged(5),
    post_quantum.LibraryRead(TLSLibrary("OpenSSL 3.5.0", True)),
    post_quantum.TrialRead(Trial("mldsa-65", (TrialLeaf("mldsa-44", "chain", "key"),), TrialLeaf("", "chain", "key"))),
    grants.GrantChanged(5, ServiceGrant((Claim("db", "::1"),), 900), ("effect",), ()),
]


def test_the_examples_cover_every_operation() -> None:
    assert {type(each) for each in REQUESTS} == set(OPERATIONS)
    assert {type(each) for each in ANSWERS} == {row.answer for row in OPERATIONS.values()}


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda each: type(each).__name__)
def test_a_request_survives_the_hop_and_its_repr_hides_secrets(request_: Request[Any]) -> None:
    assert decode_request(encode_request(CALLER, request_)) == (CALLER, request_)
    assert HUSH not in repr((CALLER, request_))


@pytest.mark.slow
@given(st.lists(st.text(st.characters(exclude_categories=["Cs"]))), st.text(st.characters(exclude_categories=["Cs"])))
def test_any_text_survives_the_hop(csrs: list[str], token: str) -> None:
    caller, request = Caller(token=Secret(token)), SignLeaves(tuple(csrs))

    assert decode_request(encode_request(caller, request)) == (caller, request)


def test_bytes_that_are_not_utf_8_are_refused_except_in_the_token() -> None:
    caller, _ = decode_request(encode_request(Caller(token=Secret("a\udcff")), SignLeaves(())))

    assert caller.token == Secret("a\ufffd")
    with pytest.raises(InvalidRequest, match="not UTF-8"):
        encode_request(CALLER, acl.RemoveToken("\udcff"))


@pytest.mark.parametrize("answer", ANSWERS, ids=lambda each: type(each).__name__)
def test_an_answer_survives_the_hop(answer: Answer) -> None:
    assert decode_answer(encode_answer(answer)) == answer


@pytest.mark.parametrize(
    "error", [NotLeader("x"), Conflict("stale"), CommitUnknown("?"), CaserverError("internal error")]
)
def test_an_error_keeps_its_class(error: CaserverError) -> None:
    with pytest.raises(type(error)) as caught:
        decode_answer(encode_answer(error))

    assert (type(caught.value), caught.value.detail) == (type(error), error.detail)


def test_a_rate_limit_keeps_its_delay() -> None:
    with pytest.raises(RateLimited) as caught:
        decode_answer(encode_answer(RateLimited("Rate limit reached, try again later", 0.25)))

    assert caught.value.retry_after == 0.25


def test_an_unknown_class_of_error_becomes_unavailable() -> None:
    with pytest.raises(Unavailable):
        decode_answer(encode_answer(Failure("Novel", "x")))


def _altered(*path: str, **changes: object) -> bytes:
    """A frame in which the object at ``path`` has other members."""
    frame = json.loads(encode_request(CALLER, acl.CreateToken("a1", SECRET, TOKEN_FIELDS)))
    place = frame
    for name in path:
        place = place[name]
    place |= changes
    return json.dumps(frame).encode()


@pytest.mark.parametrize(
    ("frame", "place"),
    [
        (b"", "its start"),
        (b"hush-hush", "its start"),
        (b'"hush-hush"', "its start"),
        (b"[" * 100_000, "its start"),
        (b"\xff", "its start"),
        (_altered(version=2), "`$.version`"),
        (_altered(hush=1), "its start"),
        (_altered("caller", token=5), "`$.caller.token`"),
        (_altered("caller", source=None), "`$.caller.source`"),
        (_altered("caller", hush="hush"), "`$.caller`"),
        (_altered("request", type="hush"), "`$.request.type`"),
        (_altered("request", hush=5), "`$.request`"),
        (_altered("request", accessor_id=5), "`$.request.accessor_id`"),
        (_altered("request", secret=5), "`$.request.secret`"),
        (_altered("request", "fields", local=1), "`$.request.fields.local`"),
        (_altered("request", "fields", hush=1), "`$.request.fields`"),
    ],
)
def test_a_frame_that_does_not_fit_is_refused_without_quoting_it(frame: bytes, place: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        decode_request(frame)

    expected = f"a frame between servers does not fit version {VERSION} at {place}; run the same release"
    assert caught.value.detail.startswith(expected)
    assert "hush" not in caught.value.detail
    assert caught.value.__cause__ is None


@pytest.mark.parametrize(
    "answer",
    [
        {},
        {"type": "LeavesSigned", "results": [5]},
        {"type": "LeavesSigned", "results": [{"type": "IssuedLeaf"}]},
        {"type": "ReadAt", "index": "5"},
        {"type": "ReadAt", "index": 5, "more": 1},
        {"type": "SignLeaves", "csrs": []},
    ],
)
def test_an_answer_that_does_not_fit_is_refused(answer: object) -> None:
    with pytest.raises(InvalidRequest):
        decode_answer(json.dumps({"version": VERSION, "answer": answer}).encode())
