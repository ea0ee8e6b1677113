"""The signer answers requests in each version of the API, and leaves them open as long as they may succeed."""

import kubernetes_validate
import msgspec
import pytest

from caserver.host.signer.api import Kubernetes
from caserver.host.signer.objects import Request
from tests.sim.mesh import changes
from tests.sim.mesh.pods.scene import play
from tests.sim.mesh.verifiers import by_both, from_pem
from tests.testkit.doubles.kubernetes import KEPT, verdict_of

RELEASES = (34, 35, 36, 37)


def works(scene, pod, verifier=None):
    return not by_both(from_pem(pod.chain), from_pem((verifier or pod).roots), scene.loop.wall)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("release", RELEASES)
def test_a_pod_gets_its_leaf_with_each_key_type_and_lifetime(release):
    def story(scene):
        pods = [scene.running(key_type=each) for each in ("ECDSAP256", "ECDSAP384", "ECDSAP521", "RSA4096")]
        pods += [scene.running(lifetime=each) for each in (3600, 3601, 91 * 86400)]

        assert [(from_pem(each.chain)[0].service, works(scene, each)) for each in pods] == [("web", True)] * 7
        assert not scene.api.answers["PUT", 422]

    play(story, release=release)


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_all_objects_fit_the_published_schemas(release):
    samples = []

    def story(scene):
        scene.running(deployment="web")
        scene.create("other/web")
        scene.create(key_type="ED25519", annotations={"example.org/a": "b"} if release > 34 else {})
        changes.rotate(scene)
        scene.wait(2)
        samples.extend(each for _, each in scene.api.samples.values())

    play(story, release=release)

    assert {each["kind"] for each in samples} == {"Pod", "PodCertificateRequest", "ClusterTrustBundle", "Event"}
    assert {verdict_of(each).get("type") for each in samples} == {"Issued", "Denied", None}
    assert {"resourceVersion" in each["metadata"] for each in samples if each["kind"] == "ClusterTrustBundle"} == {
        True,
        False,
    }
    for each in samples:
        assert kubernetes_validate.validate(each, f"1.{release}", strict=True) == f"1.{release}"


@pytest.mark.slow
def test_the_signer_follows_upgrades_of_kubernetes():
    def story(scene):
        scene.create()
        assert scene.ready == [False, False]
        assert "feature gates" in scene.signers[0].signer.problems["watch"]
        for release in RELEASES:
            waiting = scene.create()
            scene.api.restart(release)
            changes.rotate(scene)
            scene.until(lambda: {*scene.bundle} == {*scene.witness.roots} and all(scene.ready), 15)
            scene.until(lambda pod=waiting: pod.runs, 5)
            assert works(scene, scene.running())

    play(story, release=33)


@pytest.mark.slow
def test_a_kubelet_is_served_behind_a_newer_api_server():
    def story(scene):
        pods = [scene.running(kubelet=each) for each in (35, 36, 37)]
        unsupported = scene.create(kubelet=35, key_type="ED25519")
        scene.wait(5)

        assert all(works(scene, each) for each in pods)
        assert unsupported.denial["reason"] == "UnsupportedKeyType"

    play(story, release=37)


@pytest.mark.slow
def test_a_request_whose_key_no_version_shows_waits():
    def story(scene):
        scene.api.serves_beta = False
        pod = scene.create(kubelet=35)
        scene.wait(5)
        (event,) = scene.api.events.values()
        assert (pod.denial, "--runtime-config=certificates.k8s.io/v1beta1=true" in event["message"]) == ({}, True)
        scene.api.serves_beta = True

        scene.until(lambda: pod.runs, 35)

    play(story, release=37)


async def test_the_key_of_another_request_with_the_same_name_is_not_used():
    spec = {"podName": "web-0", "podUID": "pod", "serviceAccountName": "web", "nodeName": "n1"}
    with_key = {"metadata": {"name": "r", "uid": "new"}, "spec": spec | {"pkixPublicKey": b"key"}}

    class OlderVersion:
        async def call(self, *_):
            return msgspec.json.encode({"metadata": {}, "items": [with_key]})

    for uid in ("new", "deleted"):
        request = msgspec.convert({"metadata": {"name": "r", "uid": uid}, "spec": spec}, Request)
        assert (await Kubernetes(OlderVersion()).in_older_version(request, "v1") is None) == (uid == "deleted")


@pytest.mark.slow
def test_only_a_request_that_can_never_succeed_is_denied():
    def story(scene):
        pods = [
            scene.create(key_type="ED25519"),
            scene.create(annotations={"example.org/service": "db"}),
            scene.create("shop/cart", lies={"serviceAccountName": "web"}),
            scene.create(lies={"nodeName": "node-9"}),
            scene.create("other/web"),
            scene.create(lies={"signerName": "example.org/other"}),
            scene.create(lies={"podName": "gone"}),
        ]
        scene.wait(60)

        reasons = ["UnsupportedKeyType", "InvalidUnverifiedUserAnnotations", "InvalidRequest", "InvalidRequest"]
        assert [each.denial.get("reason") for each in pods] == [*reasons, None, None, None]
        assert scene.receipts() == []

    play(story)


def no_rule(scene):
    rules = scene.kubernetes.rules
    scene.kubernetes.set_rules({"shop/cart": "cart"})
    yield "no rule gives shop/web a service"
    scene.kubernetes.set_rules(rules)


def denied_service(scene):
    scene.operator.call("PUT", "/v1/connect/ca/deny", service="web")
    yield "the servers refuse its leaf"
    scene.operator.call("PUT", "/v1/connect/ca/allow", service="web")


def unknown_token(scene):
    file = scene.kubernetes.directory / "token"
    token = file.read_text()
    file.write_text("99999999-2222-3333-4444-555555555555")
    yield "ACL not found"
    file.write_text(token)


def signing_limit(scene):
    def set_limit(rate):
        scene.operator.call("PATCH", "/v1/connect/ca/configuration", {"Config": {"CSRMaxPerSecond": rate}})

    set_limit(0.001)
    scene.running("shop/cart")  # it takes the only leaf
    yield "CSRMaxPerSecond"
    set_limit(50)


def no_quorum(scene):
    servers = [*scene.cluster.servers.values()][:2]
    for each in servers:
        each.kill()
    yield "the log of the signer"
    for each in servers:
        each.start()


def status_refused(status):
    def fault(scene):
        for each in scene.signers:
            each.link.refusals = {"PUT .*/status": status}
        yield "the log of the signer"
        for each in scene.signers:
            each.link.refusals = {}

    return pytest.param(fault, id=f"Kubernetes answers {status}")


def servers_ahead(scene, seconds=3600):
    def set_clocks(error):
        for each in scene.cluster.servers.values():
            each.clock.set(error)
        scene.cluster.refresh()
        scene.wait(65)  # servers sign again when their clocks are steady

    set_clocks(seconds)
    yield "compare the clocks"
    set_clocks(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    [
        no_rule,
        denied_service,
        unknown_token,
        signing_limit,
        no_quorum,
        servers_ahead,
        *map(status_refused, (403, 429, 503)),
    ],
)
def test_a_request_stays_open_with_one_event_until_the_cause_ends(fault):
    def story(scene):
        steps = fault(scene)
        expected, pod = next(steps), scene.create()
        scene.wait(95)

        assert (pod.runs, pod.denial) == (False, {})
        assert [expected in each for each in scene.events_of(pod)] == [True], scene.events_of(pod)
        next(steps, None)
        scene.until(lambda: pod.runs, 35)
        scene.wait(5)
        assert scene.held() == len(scene.kubelets.running)

    play(story)


@pytest.mark.slow
def test_a_short_wait_gives_no_event():
    def story(scene):
        steps = no_quorum(scene)
        next(steps)
        pod = scene.create()
        scene.wait(20)
        next(steps, None)
        scene.until(lambda: pod.runs, 15)

        assert scene.events_of(pod) == []

    play(story)


@pytest.mark.slow
def test_a_problem_ends_with_its_request_while_a_pod_without_a_rule_waits():
    def story(scene):
        scene.create("other/web")
        cut = scene.signers[0]
        cut.uplink.is_cut, scene.signers[1].link.is_cut = True, True
        pod = scene.create()
        scene.until(lambda: cut.signer.problems["leaves"], 90)
        scene.kubernetes.delete(pod)
        cut.uplink.is_cut = False

        scene.until(lambda: not cut.signer.problems["leaves"], 60)

    play(story)


@pytest.mark.slow
def test_a_pod_gets_a_leaf_of_servers_whose_clocks_are_ahead_only_when_it_is_valid():
    def story(scene):
        next(servers_ahead(scene, 200))
        pod = scene.create()
        scene.until(lambda: pod.runs, 145)

        assert works(scene, pod)
        assert len(scene.receipts()) <= 2

    play(story)


@pytest.mark.slow
@pytest.mark.parametrize(("release", "is_denied"), [(34, True), (35, False)])
def test_a_refused_pod_is_denied_only_before_it_would_crash_the_kubelet(release, is_denied):
    def story(scene):
        running = scene.running()
        next(denied_service(scene))
        pending, running.ask_at = scene.create(), 0
        scene.wait(2)
        scene.loop.skip(12 * 60)
        scene.wait(55)
        assert not pending.denial
        scene.wait(KEPT - 12 * 60)

        assert (bool(pending.denial), running.denial, scene.kubelets.crashes) == (is_denied, {}, 0)

    play(story, release=release)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [no_quorum, signing_limit, status_refused(503)])
def test_no_pod_is_denied_in_an_outage_even_if_the_kubelet_crashes(fault):
    def story(scene):
        steps = fault(scene)
        next(steps)
        pod = scene.create()
        scene.wait(2)
        scene.loop.skip(KEPT - 60)
        scene.wait(60)
        assert (pod.denial, scene.kubelets.crashes) == ({}, 1)
        next(steps, None)

        scene.until(lambda: pod.runs, 35)

    play(story, release=34)


@pytest.mark.slow
def test_two_signers_share_a_burst_and_report_the_leaves_that_pods_got():
    def story(scene):
        pods = [scene.create() for _ in range(300)]
        seconds = scene.until(lambda: all(each.runs for each in pods), 30)
        scene.wait(5)

        assert seconds <= 1.5 * 300 / 50
        assert scene.held() == 300
        assert len(scene.receipts()) < 1.25 * 300

    play(story)


@pytest.mark.slow
def test_a_leaf_whose_answer_was_lost_counts_once():
    def story(scene):
        for each in scene.signers:
            each.link.loss = 1.0
        pods = [scene.create() for _ in range(10)]
        scene.wait(20)

        assert all(each.runs for each in pods)
        assert scene.held() == 10

    play(story)


@pytest.mark.slow
def test_pods_stop_being_holders_when_they_are_gone_or_have_ended():
    def story(scene):
        deleted, ended, *others = [scene.running() for _ in range(7)]
        for each in scene.signers:
            each.kill()
        scene.kubernetes.delete(deleted)
        scene.signers[0].start()
        scene.wait(5)
        assert scene.operator.held_pods() == {each.uid for each in (ended, *others)}
        scene.kubernetes.delete(ended, "Succeeded")
        scene.wait(62)

        assert scene.operator.held_pods() == {each.uid for each in others}

    play(story)
