"""The effect of each row of ``MEMBERS``, on a state in which every declared member is set.

Each test expects the safe behaviour of every member, and names the exceptions. So a new member fails here until its row is
safe, or until somebody adds it to the exceptions with a reason.
"""

from typing import get_args

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.audit.changes import ROUTINE, described
from caserver.server.keys.sealed_values import SecretComparer
from caserver.server.state.machine.members import MEMBERS, Audit, Plan
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored.acl import with_hosts, with_tokens
from caserver.server.state.stored.commands import (
    ActivateRoot,
    BeginChange,
    Command,
    DistrustRoot,
    RemovePartner,
    SetDenied,
)
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState, Removals
from caserver.server.state.views.restore_report import restore_report
from tests.testkit.builders.examples import Examples
from tests.testkit.builders.states import NOW, applied, new_root, stored
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.rigs.nodes import KEYRING

NAMES = set(CAState.__struct_fields__)
EMPTY = CAState()
COUNTERS = {"index", "restored_index", "roots_index", "leaves_index", "ca_epoch", "epoch_given", "sequence"}


def differing(one, other):
    return {name for name in NAMES if getattr(one, name) != getattr(other, name)}


def test_every_member_has_a_row():
    assert MEMBERS.keys() == NAMES


@pytest.mark.parametrize(
    ("rows", "message"),
    [("a", "needs a row for 'b'"), ("abc", "too many for 'c'"), ("abb", "too many for 'b'")],
)
def test_a_table_needs_exactly_one_row_for_each_name(rows, message):
    with pytest.raises(TypeError, match=message):
        require_rows("table", declared="ab", rows=rows)


def distrust_former_root(state):
    return state.roots[1], applied(state, DistrustRoot("theft", NOW, state.roots[1].id))


def distrust_active_root(state):
    root, configuration = state.active_root, state.configuration
    begin = BeginChange("theft", NOW, configuration.modify_index, state.ca_epoch, stored(), distrusts=root.id)
    return root, applied(state, begin, ActivateRoot("theft", NOW, state.ca_epoch, new_root(), NOW))


THEFTS = pytest.mark.parametrize("theft", [distrust_former_root, distrust_active_root])


@THEFTS
def test_a_theft_erases_every_secret_that_the_cluster_can_replace(theft):
    examples = Examples()
    stolen, after = theft(replace(examples.state(), change=None))

    assert set(examples.secrets_in(after).values()) <= {
        "roots.sealed_key",  # of other roots
        "sealed_hmac_key",  # another key would end all tokens
        "configuration.stored.secrets",  # only the operator can replace these two
        "cleanups.configuration.secrets",
    }
    assert not examples.secrets_in(CAState(roots=(after.root(stolen.id),)))


def test_a_theft_changes_nothing_but_keys():
    before = replace(Examples().state(), change=None)
    examples = Examples()
    holders = {path.partition(".")[0] for path in examples.secrets_in(examples.state()).values()}

    _, after = distrust_former_root(before)

    assert differing(before, after) - holders - COUNTERS == {"requests", "removals"}


def test_a_theft_drops_a_cleanup_that_only_holds_a_copy_of_the_key():
    state = replace(Examples().state(), change=None)
    at_backend = replace(state.cleanups[0], root_id=state.roots[1].id)
    of_other_root = replace(state.cleanups[1], backend=())
    state = replace(state, cleanups=(at_backend, replace(at_backend, backend=()), of_other_root))

    _, after = distrust_former_root(state)

    assert [each for each in after.cleanups if each in state.cleanups] == [at_backend, of_other_root]


@THEFTS
def test_no_restore_brings_back_a_secret_that_a_theft_has_erased(theft):
    examples = Examples()
    backup = replace(examples.state(), change=None)
    _, state = theft(backup)
    erased = examples.secrets_in(backup).keys() - examples.secrets_in(state).keys()

    for _ in range(2):
        state = restored_state(state, backup, NOW)
        assert {path for value, path in examples.secrets_in(state).items() if value in erased} == set()


def test_a_new_cluster_gets_every_member_from_a_backup():
    after = restored_state(CAState(raised_to=HIGHEST_LEVEL), Examples().state(), NOW)

    # Work in progress ends, and no client repeats a request in another cluster. A backup is no evidence of edits.
    assert NAMES - differing(after, EMPTY) == {"change", "restoring", "trial", "requests", "edits"}


def test_a_backup_of_the_same_ca_replaces_few_members_without_a_rule():
    backup = Examples().state()
    cluster = replace(Examples(10_000).state(), cluster_id=backup.cluster_id, removals=backup.removals)

    after = restored_state(cluster, backup, NOW)

    assert differing(cluster, backup) - differing(after, backup) == {
        "chosen_domain",  # it never changes within one CA
        "sealed_hmac_key",  # the same
        "ledger",  # these two belong to the restored roots
        "stranded",
    }


def members_in_audit_lines():
    """Return the members whose value has an effect on the line of any command."""
    examples = Examples()
    state = examples.state()
    state = replace(state, configuration=replace(state.configuration, stored=stored()))
    commands = [examples.of(each) for each in get_args(Command) if each not in ROUTINE]
    commands += [SetDenied("r", NOW, service, True) for service in (*state.denied, *state.grants.services)]
    commands += [RemovePartner("r", NOW, 0, domain) for domain in state.federation.partners]
    shown = set()
    for name in NAMES:
        without = replace(state, **{name: getattr(EMPTY, name)})
        lines = [described(command, without, state, SecretComparer(KEYRING)) for command in commands]
        assert not [path for value, path in examples.secrets.items() if value.decode() in repr(lines)]
        if any("changed" in line for line in lines):
            shown.add(name)
    return shown


def test_the_audit_trail_shows_exactly_the_members_whose_rows_say_so():
    assert members_in_audit_lines() == {name for name, member in MEMBERS.items() if member.audit is Audit.SHOWN}


def test_the_audit_trail_shows_every_decision():
    assert NAMES - members_in_audit_lines() == {
        *COUNTERS,
        *("cluster_id", "first_cluster_id", "chosen_domain", "sealed_hmac_key"),  # set once, or by a restore
        "inheritance",  # only a restore decides it
        *("requests", "restoring", "trial"),  # work in progress
        "stranded",  # it follows from a withdrawal
        "failures",  # agents report them
        *(
            "ledger",
            "cleanups",
            "revocation",
            "dismissed",
            "removals",
            "edits",
        ),  # the lines of their commands name each entry
    }


# The plan of a restore -------------------------------------------------------------------------------------------------

# Neither named nor kept. They concern no operator's decision, and no service depends on them.
BOOKKEEPING = {
    *COUNTERS,
    *("change", "restoring", "trial"),  # work in progress ends, and nothing of it was visible
    *("ledger", "stranded", "failures"),  # holders report anew; each root still outlives its leaves
    "sealed_hmac_key",  # it never changes within one CA; with another CA, the plan lists all tokens
    "inheritance",
}


def backup_of_examples():
    state = Examples().state()
    tokens = [replace(each, expires_at=None) for each in state.acl.tokens.values()]
    hosts = [replace(each, expires_at=None, uses=UNSET) for each in state.acl.hosts.values()]
    acl = with_hosts(with_tokens(state.acl, tokens), hosts)
    roots = tuple(replace(each, own=False, below=UNSET) for each in state.roots)
    return replace(
        state, roots=roots, acl=acl, change=None, revocation=UNSET, removals=UNSET, federation=UNSET, grants=UNSET
    )


def plan_of(cluster, backup):
    after = restored_state(cluster, backup, NOW)
    return after, restore_report(cluster, backup, after, NOW, is_own=True)


def test_only_bookkeeping_is_left_out_of_the_plan():
    assert {name for name, member in MEMBERS.items() if member.plan is Plan.BOOKKEEPING} == BOOKKEEPING


@pytest.mark.parametrize("name", sorted(NAMES - BOOKKEEPING - {"configuration"}))  # ``plan_test`` has the settings
@pytest.mark.parametrize("change", ["added", "removed", "replaced"])
def test_the_plan_names_a_changed_member_or_the_restore_keeps_it(name, change, tmp_path):
    usual, pem = backup_of_examples(), WebCA(tmp_path).file.read_text()  # partners get a bundle of the roots
    usual = replace(usual, roots=tuple(replace(each, pem=pem, intermediates=()) for each in usual.roots))
    one, other, none = (getattr(each, name) for each in (Examples(5000).state(), Examples(9000).state(), EMPTY))
    saved, present = {"added": (none, one), "removed": (one, none), "replaced": (one, other)}[change]
    if name == "roots":
        saved, present = usual.roots[: 1 if change == "added" else 2], usual.roots[: 1 if change == "removed" else 2]
        present = tuple(replace(each, signing_key_id="new") for each in present) if change == "replaced" else present
    elif name in {"cluster_id", "first_cluster_id", "raised_to"} and change != "replaced":
        saved, present = getattr(usual, name), one  # no CA is without them
    backup, cluster = (replace(usual, **{name: value}) for value in (saved, present))

    after, report = plan_of(cluster, backup)

    is_named = report != plan_of(usual, usual)[1]
    assert is_named or is_kept(getattr(after, name), present)
    assert MEMBERS[name].plan is not Plan.KEPT or getattr(after, name) == present


def is_kept(result, present):
    """The memory of removals gains the entries of the backup."""
    if isinstance(result, Removals):
        present = present or Removals()
        parts = [(getattr(result, name), getattr(present, name)) for name in Removals.__struct_fields__]
        return all(new >= old if isinstance(old, int) else all(each in new for each in old or ()) for new, old in parts)
    return result == present


def objects_and_fields():
    state = backup_of_examples()
    tables = {"tokens": state.acl.tokens, "policies": state.acl.policies, "auth_methods": state.acl.auth_methods}
    for part, table in (tables | {"binding_rules": state.acl.binding_rules, "hosts": state.acl.hosts}).items():
        key = min(table)
        yield from ((part, key, field) for field in table[key].__struct_fields__)


@pytest.mark.parametrize(("part", "key", "field"), list(objects_and_fields()))
def test_the_plan_names_each_changed_field_of_an_object(part, key, field):
    backup = backup_of_examples()
    saved = getattr(backup.acl, part)[key]
    value = NOW + 1 if field == "expires_at" else getattr(Examples(5000).of(type(saved)), field)
    present = replace(saved, **{field: not value if isinstance(value, bool) else value})
    cluster = replace(backup, acl=replace(backup.acl, **{part: getattr(backup.acl, part).set(key, present)}))

    after, report = plan_of(cluster, backup)

    is_named = report.changes != plan_of(backup, backup)[1].changes
    if field in {"create_index", "modify_index", "proved_at", "contacts", "follows", "kept_until", "ephemeral_until"}:
        assert not is_named
    else:
        assert is_named or present in getattr(after.acl, part).values()
