"""Which changes of a partner's roots restart a program."""

import time
from datetime import UTC, datetime, timedelta
from ssl import PEM_cert_to_DER_cert

import pytest

from caserver.client.leaf import TrustBundle
from caserver.host.workload.files import read_foreign, roots_change, set_applied, write_files
from caserver.host.workload.pruning import needs_restart
from caserver.host.workload.settings import Workload
from tests.testkit.doubles.partners import Domain
from tests.testkit.rigs.nodes import operator_root

OLD, NEW = Domain("eu.example").root, Domain("eu.example", "ec-256").root  # both last for 9 days


@pytest.mark.parametrize(
    ("before", "after", "days", "expected"),
    [
        ((OLD, NEW), (NEW,), 10, False),
        ((OLD, NEW), (NEW,), 8, True),
        ((OLD,), (OLD, NEW), 10, True),
        ((OLD,), (), 10, True),
        ((OLD,), (OLD,), 0, False),
    ],
    ids=["pruned", "withdrawn", "added", "the last one", "same"],
)
def test_only_the_removal_of_an_expired_root_needs_no_restart(before, after, days, expected):
    bundles = ((TrustBundle("eu.example", each),) for each in (before, after))

    assert needs_restart(*bundles, time.time() + days * 86400) is expected


def test_a_withdrawal_beside_a_pruned_root_needs_the_restart():
    start = datetime.now(UTC) - timedelta(days=9)
    expired = PEM_cert_to_DER_cert(operator_root("ec-256", trust_domain="eu.example", start=start, days=1)["RootCert"])
    bundles = ((TrustBundle("eu.example", each),) for each in ((expired, OLD, NEW), (NEW,)))

    assert needs_restart(*bundles, time.time())


@pytest.mark.parametrize(("days", "restarts"), [(10, False), (8, True)])
def test_the_files_lose_a_pruned_root_without_a_restart(tmp_path, days, restarts):
    ours, directory = Domain("us.example"), tmp_path / "etcd"
    workload, leaf = Workload(service="db", directory=directory, roots_command=("true",)), ours.leaf()

    def write(*roots):
        foreign = (TrustBundle("eu.example", tuple(sorted(roots))),)
        return write_files(workload, directory, leaf, ours.bundle, foreign=foreign, now=time.time() + days * 86400)

    set_applied(directory, write(OLD, NEW), roots_change(directory))
    write(NEW)

    assert (read_foreign(workload)[0].roots, bool(roots_change(directory))) == ((NEW,), restarts)
