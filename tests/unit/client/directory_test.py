"""An identity from the projected volumes of a pod: it follows the files, and never takes a broken one."""

from __future__ import annotations

import os
import shutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import replace

from caserver.client import ClientError, Identity
from caserver.client.directory import SIZE_MAX, Directory
from caserver.client.leaf import TrustBundle
from caserver.client.runtime import SYSTEM, Runtime
from caserver.host.workload.files import write_files
from caserver.host.workload.settings import Workload
from caserver.pki import keys
from caserver.pki.certificates import make_root
from tests.testkit.builders import mesh
from tests.testkit.client.identities import (
    BOTH,
    CROSSED,
    NEW,
    NEW_NAME,
    OLD,
    OLD_NAME,
    ONLY_NEW,
    ONLY_OLD,
    START,
    Published,
    issuer,
    leaf,
    shake,
)
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.keys import key_pem, private_key
from tests.testkit.processes.cluster import wait_for
from tests.testkit.waiting import HANG_LIMIT

FOREIGN_ROOT = make_root(
    private_key("ec-521"),
    trust_domain="other.consul",
    common_name="other",
    serial=7,
    not_before=START - timedelta(days=1),
    not_after=START + timedelta(days=30),
)


def combined(
    service: str = "web", *, new: bool = False, key: str = mesh.LEAF_KEY, start: datetime = START, domain: str = ""
) -> str:
    """Return a credential bundle without a cross-signed certificate."""
    order = mesh.order(service, key_name=key, start=start)
    order = replace(order, spiffe_uri=order.spiffe_uri.replace(mesh.TRUST_DOMAIN, domain or mesh.TRUST_DOMAIN))
    chain = mesh.leaf(NEW, "ec-384", order) if new else mesh.leaf(OLD, "ec-256", order)
    return keys.pkcs8_pem(private_key(key)).reveal() + chain


def project(volume: Path, files: dict[str, str]) -> None:
    """Update a volume as the kubelet does. All files have the same mtime."""
    volume.mkdir(parents=True, exist_ok=True)
    former = [*volume.glob("..2*")]
    version = volume / f"..2030_{os.urandom(4).hex()}"
    version.mkdir()
    for name, text in files.items():
        (version / name).write_text(text)
        os.utime(version / name, (0, 0))
    (volume / "..data_tmp").symlink_to(version.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for name in files:
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
    for each in former:
        shutil.rmtree(each)


class Pod:
    """The two volumes of the service ``web``."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self.path, self._stack = path, stack
        self.give_leaf(combined())
        self.give_roots(OLD)

    def give_leaf(self, text: str) -> None:
        project(self.path / "leaf", {"combined.pem": text})

    def give_roots(self, text: str) -> None:
        project(self.path / "roots", {"roots.pem": text})

    def start(self, runtime: Runtime = SYSTEM) -> None:
        self.source = Directory(self.path, "web", interval=0.005, runtime=runtime)
        self.identity = self._stack.enter_context(Identity("web", source=self.source, timeout=0))
        self.context = self.identity.context(peers="shop")

    def after(self, change: Callable[[str], None], text: str) -> None:
        seen = self.source.identities.version
        change(text)
        assert self.source.wait(seen, HANG_LIMIT).version > seen

    def await_problem(self, text: str) -> None:
        def probe() -> bool | None:
            problem = self.identity.problem
            return (text in problem if text else not problem) or None

        wait_for(f"the problem {text!r}", probe, poll=0.005)

    def shows(self, *, new: bool = False, bundle: TrustBundle = BOTH) -> str:
        """Talk to ``shop`` in both directions, and return the issuer of the pod's leaf."""
        shop = Identity("shop", source=Published(leaf("shop", new=new), bundle=bundle)).context(peers="web")
        shake(self.context, shop)
        return issuer(shake(shop, self.context)[0])


@pytest.fixture
def pod(tmp_path: Path) -> Iterator[Pod]:
    with ExitStack() as stack:
        yield Pod(tmp_path, stack)


def test_an_identity_follows_two_volumes_whatever_the_environment_names(
    pod: Pod, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SPIFFE_ENDPOINT_SOCKET", "unix:///nowhere")
    with Identity("web", directory=str(pod.path), trust_domain=mesh.TRUST_DOMAIN) as identity:
        pod.context = identity.context(peers="shop")
        assert (pod.shows(), identity.problem) == (OLD_NAME, "")

        pod.give_leaf(combined(new=True) + CROSSED)

        wait_for("the new leaf", lambda: pod.shows() == NEW_NAME or None)


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("key", ["ec-256-b", "ec-384", "ec-521", "rsa-4096"])
def test_one_volume_may_have_both_files_with_any_key_of_the_kubelet(key: str, pod: Pod) -> None:
    pod.path /= "one"
    project(pod.path, {"combined.pem": combined(key=key), "roots.pem": NEW + OLD})
    pod.start()

    assert pod.shows() == OLD_NAME


def test_the_directory_of_the_workload_agent_works(pod: Pod) -> None:
    pod.path /= "agent"
    workload = Workload("web", directory=pod.path)
    write_files(workload, pod.path, leaf("web"), ONLY_OLD)
    pod.start()

    pod.after(lambda _: write_files(workload, pod.path, leaf("web", new=True), ONLY_OLD) and None, "")

    assert pod.shows() == NEW_NAME


@pytest.mark.slow
def test_a_rotation_and_a_withdrawal_break_no_handshake(pod: Pod) -> None:
    pod.start()
    pod.after(pod.give_leaf, combined(new=True) + CROSSED)
    assert (pod.shows(bundle=ONLY_OLD), pod.identity.problem) == (NEW_NAME, "")
    pod.after(pod.give_roots, NEW + OLD)
    assert pod.shows(bundle=ONLY_OLD) == NEW_NAME

    pod.after(pod.give_roots, NEW)

    assert (pod.shows(new=True, bundle=ONLY_NEW), pod.identity.problem) == (NEW_NAME, "")
    assert len(pod.source.identities.leaves["web"].chain) == 1  # nothing leads to the withdrawn root
    with pytest.raises(ssl.SSLCertVerificationError):
        pod.shows()


def test_a_leaf_that_arrives_before_its_root_waits_for_it(pod: Pod) -> None:
    pod.start()
    pod.give_leaf(combined(new=True))
    pod.await_problem("leads to no root")
    assert pod.shows(bundle=ONLY_OLD) == OLD_NAME

    pod.after(pod.give_roots, OLD + NEW)

    assert (pod.shows(), pod.identity.problem) == (NEW_NAME, "")


@pytest.mark.parametrize("is_leaf_broken", [False, True])
def test_a_withdrawn_root_goes_although_the_leaf_needs_it(is_leaf_broken: bool, pod: Pod) -> None:
    pod.start()
    if is_leaf_broken:
        pod.give_leaf("")
        pod.await_problem("empty")

    pod.after(pod.give_roots, NEW)

    assert "the leaf in use leads to no root" in pod.identity.problem
    with pytest.raises(ssl.SSLCertVerificationError):
        pod.shows()
    pod.give_leaf(combined(new=True))
    pod.await_problem("")
    assert pod.shows(new=True) == NEW_NAME


def damaged_rsa() -> str:
    """Return a bundle whose key has the right public numbers, but cannot sign."""
    lines = combined(key="rsa-2048").split("\n")
    lines[14] = lines[14][::-1]
    load_pem_private_key("\n".join(lines).encode(), None, unsafe_skip_rsa_key_validation=True)
    return "\n".join(lines)


BAD_LEAVES = {
    "it is empty": "",
    "a private key is cut off": combined()[:100],
    "a certificate is cut off": combined()[:-100],
    "it is cut off": combined(new=True) + CROSSED[:14],
    "there is no private key": OLD,
    "there is no certificate": key_pem("ec-256"),
    "the key does not fit": key_pem("ec-384") + leaf("web").chain_pem,
    "not a certificate": combined() + "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    "private key": damaged_rsa(),
    "larger than": combined() + "\n" * SIZE_MAX,
    "for service shop, not web": combined("shop"),
    "trust domain other.consul": combined(domain="other.consul"),
    "valid only from": combined(start=START - timedelta(days=4)),
}
BAD_ROOTS = {
    "it is empty": "",
    "a certificate is cut off": NEW + OLD[:-100],
    "it is cut off": NEW + OLD[:3],
    "no PEM": "<html>",
    "no CA": combined(new=True) + CROSSED,
    "larger than": NEW + "\n" * SIZE_MAX,
    "another trust domain": FOREIGN_ROOT,
}


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    ("name", "problem"), [*(("combined", each) for each in BAD_LEAVES), *(("roots", each) for each in BAD_ROOTS)]
)
def test_a_bad_file_changes_nothing_and_shows_until_it_is_replaced(name: str, problem: str, pod: Pod) -> None:
    give, bad, good = (pod.give_roots, BAD_ROOTS, OLD) if name == "roots" else (pod.give_leaf, BAD_LEAVES, combined())
    pod.start()
    before = pod.source.identities

    give(bad[problem])

    pod.await_problem(problem)
    assert f"{name}.pem" in pod.identity.problem
    assert (pod.source.identities, pod.shows()) == (before, OLD_NAME)
    give(good)
    pod.await_problem("")


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("make", [lambda _: None, os.mkfifo, Path.mkdir, lambda path: path.symlink_to(path.name)])
@pytest.mark.parametrize("name", ["leaf/combined.pem", "roots/roots.pem"])
def test_a_missing_or_special_file_changes_nothing(name: str, make: Callable[[Path], None], pod: Pod) -> None:
    pod.start()
    make(pod.path / "special")
    (pod.path / "link").symlink_to(pod.path / "special")

    (pod.path / "link").replace(pod.path / name)

    pod.await_problem(name)
    assert pod.shows() == OLD_NAME


def test_another_order_of_the_roots_is_no_change(pod: Pod) -> None:
    pod.give_roots(OLD + NEW)
    pod.start()
    before = pod.source.identities

    pod.give_roots("")
    pod.await_problem("empty")
    pod.give_roots(NEW + OLD)
    pod.await_problem("")

    assert pod.source.identities == before


def test_an_expired_leaf_shows_and_a_wrong_clock_leaves_no_damage(pod: Pod) -> None:
    clock = ManualClock(START)
    pod.start(Runtime(clock=clock))

    clock.set_wall(4 * 86400)
    pod.await_problem("the leaf in use is valid only from")
    pod.after(pod.give_roots, OLD + NEW)
    clock.set_wall(-4 * 86400)

    pod.await_problem("")
    assert pod.shows() == OLD_NAME


def test_a_start_waits_for_both_files(tmp_path: Path) -> None:
    source = Directory(tmp_path, "web", interval=0.005)
    assert "leaf/combined.pem" in source.problem("web")
    project(tmp_path / "roots", {"roots.pem": OLD})
    project(tmp_path / "leaf", {"combined.pem": combined()})

    with Identity("web", source=source, timeout=HANG_LIMIT) as identity:
        assert identity.problem == ""


@pytest.mark.parametrize(
    ("files", "trust_domain", "problem"),
    [
        ({}, "", "there is neither .*/leaf/combined.pem nor .*/combined.pem"),
        ({"combined.pem": combined()}, "", "roots.pem"),
        ({"combined.pem": combined(), "roots.pem": FOREIGN_ROOT}, "", "another trust domain"),
        ({"combined.pem": combined(), "roots.pem": OLD}, "example.org", "trust domain .*, not example.org"),
        ({"combined.pem": combined(start=START - timedelta(days=4)), "roots.pem": OLD}, "", "valid only from"),
    ],
)
def test_a_start_without_an_identity_says_why(
    files: dict[str, str], trust_domain: str, problem: str, tmp_path: Path
) -> None:
    project(tmp_path, files)

    with pytest.raises(ClientError, match=f"no certificate for service web within 0 seconds: .*{problem}"):
        Identity("web", directory=tmp_path, trust_domain=trust_domain, timeout=0)


@pytest.mark.parametrize(
    "other", [{"socket": "unix:///s"}, {"servers": ["127.0.0.1:1"]}, {"source": Published()}, {"state_file": "state"}]
)
def test_a_directory_excludes_other_sources(other: dict[str, object], tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=f"directory cannot be combined with {next(iter(other))}"):
        Identity("web", directory=tmp_path, **other)  # type: ignore[arg-type]
