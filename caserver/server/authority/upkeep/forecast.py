"""Everything that expires: what caserver does about it, and what a person must do.

All functions are pure. They use the rules of ``maintenance`` and ``lifecycle``, so the forecast is what will happen.
Certificates between the servers are absent, because they never expire.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from caserver.common.problems import ExpiryKind
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.pki.certificates import describe
from caserver.remedies import Remedy, outside, run
from caserver.server.authority.upkeep.maintenance import Failures, renewal_at
from caserver.server.keys import https_ca
from caserver.server.operations.ca import Expiry
from caserver.server.providers.ports import Health
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lifecycle import EXTERNAL_LEAD, is_replaceable, listed_until, rotation_at
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains, link_ttl

_DAY = 24 * 3600
NOTICES = (1 * _DAY, 7 * _DAY, 30 * _DAY, 90 * _DAY)  # seconds before a person must have acted


def forecast(state: CAState, now: int, *, health: Health, failures: Failures) -> tuple[Expiry, ...]:
    """Return everything that expires at the CA, in the order in which somebody acts.

    ``health`` and ``failures`` are those of the leader. A follower passes empty ones and misses the provider's token.
    """
    active, configuration = state.active_root, state.configuration
    if active is None or configuration is None:
        return ()
    leaf_ttl = configuration.stored.effective.leaf_ttl
    issuer_ends, renewal = describe(lineage(active).issuer).not_after, renewal_at(active, leaf_ttl)
    # An intermediate that cannot be renewed ends with its root, perhaps a little earlier.
    ends = lineage(active).usable_until if renewal else lineage(active).issues_until
    found = (
        [*_external(active, ends)]
        if lineage(active).given
        else [_active_root(state, active, ends, failures.rotation, now)]
    )
    listed = listed_until(state, now)
    found += [_former_root(root, listed[root.id]) for root in state.roots if root.id in listed]
    found += _cross_signed(state, active, now)
    if renewal is not None:
        subject, problem = "Intermediate certificate", failures.renewal
        found.append(
            Expiry(
                subject, "Renew it", renewal, issuer_ends, automatic=True, problem=problem, kind=ExpiryKind.INTERMEDIATE
            )
        )
    found += _token(active.provider.capitalize(), health, now)
    return in_order(found)


def https_certificate(node: str, not_before: int, not_after: int) -> Expiry:
    """Return the expiry of the certificate of a server's HTTPS listeners."""
    return Expiry(
        subject=f"HTTPS certificate of {node}",
        action="Replace cert_file and key_file",
        act_at=not_after - min(7 * _DAY, (not_after - not_before) // 6),  # time to reach every server
        expires_at=not_after,
        automatic=False,
        notice_from=_last_third(not_before, not_after),
        kind=ExpiryKind.HTTPS,
    )


def own_https_certificate(node: str, not_before: int, not_after: int) -> Expiry:
    """Return the expiry of an HTTPS certificate that the server has issued itself."""
    renewal = not_before + int((https_ca.BACKDATED + https_ca.RENEW_AFTER).total_seconds())
    return Expiry(
        f"HTTPS certificate of {node}",
        "Renew the certificate",
        renewal,
        not_after,
        automatic=True,
        kind=ExpiryKind.HTTPS,
    )


def in_order(expiries: Iterable[Expiry]) -> tuple[Expiry, ...]:
    """Sort by the instant at which somebody acts."""
    return tuple(sorted(expiries, key=lambda each: (each.act_at, each.expires_at, each.subject)))


def fails_at(expiries: Iterable[Expiry]) -> int | None:
    """Return when something fails if nobody acts; None if caserver takes care of everything."""
    return min((each.expires_at for each in expiries if not each.automatic or each.problem), default=None)


def notice(expiry: Expiry, now: int) -> int | None:
    """Return the smallest of ``NOTICES`` that a person still has to act; None if there is no reason to warn yet."""
    if expiry.automatic or now < expiry.notice_from:
        return None
    return next((each for each in NOTICES if expiry.act_at - now <= each), None)


def is_urgent(expiry: Expiry, now: int) -> bool:
    """Return whether a person must act within a week."""
    found = notice(expiry, now)
    return found is not None and found <= NOTICES[1]


def new_root(state: CAState, root: CARoot) -> Remedy:
    """Return how an operator replaces the active root, if caserver made it or it is the operator's own."""
    if is_replaceable(state):
        return run("rotate", to="replace the root")
    if not root.custody.has_top_key:
        return outside(f"make another root the default issuer in {root.provider.capitalize()}").then(run("rotate"))
    if root.custody.is_in_device:
        made = outside("make a key with the label new-root in the HSM, and save its root in root.pem")
        return made.then(run("config set KeyLabel=new-root RootCert=@root.pem"))
    made = outside("save your next root in root.pem, and its key in root.key")
    return made.then(run("config set PrivateKey=@root.key RootCert=@root.pem"))


def new_chain(root: CARoot, *, below_new_root: bool = False) -> Remedy:
    """Return how an operator gets a new intermediate below an external root."""
    below = " below a new root" if below_new_root else ""
    if root.custody.is_at_provider:
        signed = outside(f"have a new default issuer at RootPKIPath signed{below}")
        return signed.then(run("rotate" if below else "roots renew-intermediate"))
    signed = outside(f"have its output signed{below}, and save the chain in chain.pem")
    return run("roots csr").then(signed).then(run("roots install-chain chain.pem"))


def _capitalized(remedy: Remedy) -> str:
    text = str(remedy)
    return text[0].upper() + text[1:]


def _active_root(state: CAState, root: CARoot, expires: int, problem: str, now: int) -> Expiry:
    subject, at = f"Root {_shown(root)}", rotation_at(state, now)
    if at is not None:
        return Expiry(
            subject, "Replace it by a new root", at, expires, automatic=True, problem=problem, kind=ExpiryKind.ROOT
        )
    action = _capitalized(new_root(state, root))
    # Later, the old root could not cross-sign the new one for long enough.
    latest = expires - min(link_ttl(root.leaf_ttl_max), (root.not_after - root.not_before) // 3)
    notice_from = _last_third(root.not_before, root.not_after)
    return Expiry(subject, action, latest, expires, automatic=False, notice_from=notice_from, kind=ExpiryKind.ROOT)


def _external(root: CARoot, chain_ends: int) -> Iterator[Expiry]:
    """Yield an external root, and the chain below it unless that ends with the root."""

    def expiry(kind: ExpiryKind, subject: str, starts: int, ends: int) -> Expiry:
        action = _capitalized(new_chain(root, below_new_root=kind is ExpiryKind.ROOT))
        act_at = ends - min(max(EXTERNAL_LEAD, link_ttl(root.leaf_ttl_max)), (ends - starts) // 4)
        return Expiry(
            subject, action, act_at, ends, automatic=False, notice_from=starts + (ends - starts) // 2, kind=kind
        )

    if lineage(root).usable_until < root.not_after:
        yield expiry(
            ExpiryKind.INTERMEDIATE,
            f"Intermediate below root {_shown(root)}",
            describe(lineage(root).given[0]).not_before,
            chain_ends,
        )
        chain_ends = root.not_after
    yield expiry(ExpiryKind.ROOT, f"Root {_shown(root)}", root.not_before, chain_ends)


def _former_root(root: CARoot, kept: int) -> Expiry:
    action = "Remove it: by then no leaf needs it"
    return Expiry(
        f"Former root {_shown(root)}", action, kept + 1, root.not_after, automatic=True, kind=ExpiryKind.FORMER_ROOT
    )


def _cross_signed(state: CAState, active: CARoot, now: int) -> Iterator[Expiry]:
    names = {describe(root.pem).subject: _shown(root) for root in state.roots}
    above = {pem for root in state.roots for pem in root.below or ()}
    for pem, until in NewChains(state, active).carried_until(now).items():
        if pem not in above:
            facts = describe(pem)
            root, issuer = (names.get(name, name) for name in (facts.subject, facts.issuer))
            subject, action = f"Root {root}, cross-signed by {issuer}", "Leave it out of new leaves"
            yield Expiry(subject, action, until, facts.not_after, automatic=True, kind=ExpiryKind.CROSS_SIGNED)


def _token(provider: str, health: Health, now: int) -> Iterator[Expiry]:
    if health.token_expires_at is None:
        return
    expires, renewal = int(health.token_expires_at), health.token_renews_at
    overdue = renewal is None or renewal <= now
    causes = [fault.reason for fault in health.problems if fault.code != "VaultRootChanged"]  # that stops no renewal
    yield Expiry(
        subject=f"{provider} token",
        action=_replacement(health) if renewal is None else "Renew it",
        act_at=expires if renewal is None else int(renewal),
        expires_at=expires,
        automatic=renewal is not None,
        problem=causes[0] if overdue and causes else "",
        kind=ExpiryKind.TOKEN,
    )


def _shown(root: CARoot) -> str:
    return root.id[:ROOT_ID_SHOWN]


def _last_third(not_before: int, not_after: int) -> int:
    """Return the instant from which a warning is useful: until then a short-lived certificate is expected to be replaced."""
    return not_after - (not_after - not_before) // 3


def _replacement(health: Health) -> str:
    if health.logs_in:  # a token would be refused beside the auth method
        remedies = (fault.remedy for fault in health.problems if fault.remedy)
        return _capitalized(next(remedies, outside("repair the login to Vault, or correct the setting AuthMethod")))
    if health.token_file:
        return f"Write a new token into {health.token_file} on the leader"
    return _capitalized(
        outside("save a new token of Vault in the file vault.token").then(run("config set Token=@vault.token"))
    )
