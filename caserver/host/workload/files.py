"""The files of one service: certificate, key, roots, and the same in other forms.

Each version has a directory of its own, which only a repair changes. The link ``current`` leads to the newest one; one rename
exchanges it. The other names are links through ``current``:

    DIR/cert.pem -> current/cert.pem
    DIR/federated -> current/federated    (it has TRUST-DOMAIN.pem for each present or former partner)
    DIR/current -> .caserver-0a1b2c

A reader of two files may see two versions, unless it resolves ``current`` once or reads ``combined.pem``.

The agent is often root, and a service may own its directory. So links and other files that are found there must not lead the
agent to the files of others, or block it. ``ownership`` decides which files the agent may replace.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

from caserver.client.foreign_files import FEDERATED, NO_ROOT, foreign_files
from caserver.client.leaf import Foreign, Leaf, TrustBundle, read_leaf
from caserver.common.file_remedies import refuse_broken_link
from caserver.common.file_types import is_dir
from caserver.common.files import make_room, read_regular, set_aside
from caserver.common.text.fields import Secret
from caserver.host.workload.ownership import (
    CERT,
    COMBINED,
    KEY,
    KEYSTORE,
    PREFIX,
    ROOTS,
    TRUSTSTORE,
    VERSION,
    foreign_names,
    issued_files,
    keystores,
    version_name,
    written_files,
)
from caserver.host.workload.password import read_password
from caserver.host.workload.settings import Workload
from caserver.pki.certificates import read_all

_NAMES = (CERT, KEY, ROOTS, COMBINED, KEYSTORE, TRUSTSTORE, FEDERATED)
_PUBLIC = frozenset({CERT, ROOTS, TRUSTSTORE, FEDERATED})
_PUBLIC_MODE = 0o644
_FORMER_MAX = 128  # files of former partners that stay
_CURRENT = "current"
_LINK = f"{PREFIX}link"
_DRAFT = f"{PREFIX}draft"  # a version until it is complete
_REMOVED = f"{PREFIX}removed"  # a version while it is deleted
_APPLIED = f"{PREFIX}applied"  # a link to the version for which the command has succeeded
# A link that names the first and the last version with other roots since ``exec_roots`` succeeded, and its value then.
_ROOTS_CHANGED, _ROOTS_APPLIED = f"{PREFIX}roots-changed", f"{PREFIX}roots-applied"
_REVISION = f"{PREFIX}revision"  # a link that names the revision of the roots, for comparison with the state file


def read_files(workload: Workload) -> tuple[Leaf, TrustBundle] | None:
    """Return the identity in the files of a service; None if there is none, or if the files do not belong together."""
    if workload.directory is None:
        return None
    version = workload.directory / _CURRENT
    try:
        leaf = read_leaf(
            read_regular(version / CERT).decode("ascii"), Secret(read_regular(version / KEY).decode("ascii"))
        )
        roots = read_all(read_regular(version / ROOTS).decode("ascii"))
    except OSError, ValueError:
        return None
    if leaf.service != workload.service:
        return None
    return leaf, TrustBundle(leaf.trust_domain, tuple(each.public_bytes(Encoding.DER) for each in roots))


def read_foreign(workload: Workload) -> Foreign:
    """Return the roots of partners in the files of a service, without those of damaged files."""
    found = (
        TrustBundle(name, tuple(sorted(_written_roots(path)))) for name, path in _written_foreign(workload).items()
    )
    return tuple(each for each in found if each.roots)


def _written_foreign(workload: Workload) -> dict[str, Path]:
    try:
        return {} if workload.directory is None else foreign_files(workload.directory / _CURRENT)
    except OSError:
        return {}


def is_unchanged(workload: Workload, leaf: Leaf, bundle: TrustBundle, foreign: Foreign = ()) -> bool:
    """Whether an identity from the files is the one that their version is named after. A service could forge that name."""
    try:
        texts, password = _content(workload, leaf, bundle, foreign)
        version = Path(_version(workload, password, texts))
        return workload.directory is not None and (workload.directory / _CURRENT).readlink() == version
    except OSError:
        return False


def written_version(workload: Workload) -> str:
    """Return the name of the version to which ``current`` leads; empty if there is none."""
    return _linked_name(workload, _CURRENT)


def written_revision(workload: Workload) -> str:
    """Return the revision of the roots with which the files were written; empty if it is unknown."""
    return _linked_name(workload, _REVISION).strip("-")


def _linked_name(workload: Workload, link: str) -> str:
    try:
        return "" if workload.directory is None else (workload.directory / link).readlink().name
    except OSError:
        return ""


def are_written(workload: Workload, directory: Path, leaf: Leaf, bundle: TrustBundle, foreign: Foreign = ()) -> bool:
    """Whether a service finds this identity in each of its files."""
    try:
        texts, password = _content(workload, leaf, bundle, foreign)
        linked = all((directory / name).readlink() == Path(_CURRENT, name) for name in _linked(texts, password))
    except OSError:
        return False
    return linked and _holds(directory / _CURRENT, texts, password)


def write_files(
    workload: Workload,
    directory: Path,
    leaf: Leaf,
    bundle: TrustBundle,
    revision: str = "",
    foreign: Foreign = (),
    in_use: Collection[str] = (),
) -> str:
    """Write the files unless they are there, and return the name of their version.

    A new version removes all others but the former one and those ``in_use``, which a program may be reading.
    OSError if the files cannot be written, or the password not be used.
    """
    texts, password = _content(workload, leaf, bundle, foreign)
    version, linked = _version(workload, password, texts), _linked(texts, password)
    with opened(directory) as top:
        if (former := _target(top, _CURRENT)) != version or not _holds(directory / version, texts, password):
            stores = {} if password is None else keystores(leaf, bundle, password)
            for name in _unused_versions(top, in_use):  # first, because they may have filled the disk
                with contextlib.suppress(OSError):
                    _remove_version(top, name, password, (bundle, *foreign))
            for name in (_DRAFT, _REMOVED):
                shutil.rmtree(name, ignore_errors=True, dir_fd=top)
            _write_version(top, _DRAFT, workload, texts | stores)
            written = _written_roots(directory / _CURRENT / ROOTS), read_foreign(workload)
            if (former or workload.roots_command) and written != (set(bundle.roots), foreign):
                first = _roots_change(top).partition(" ")[0][: len(version)] or version
                _link(top, _ROOTS_CHANGED, f"{first} {version}")  # before the files, so that a crash cannot lose it
            _link(top, _REVISION, revision or "-")  # after a crash, the files must not look older than they are
            _unlink(top, _APPLIED)  # the service may have read damaged files
            with contextlib.suppress(FileNotFoundError):
                _remove_version(top, version, password, (bundle, *foreign))
            os.rename(_DRAFT, version, src_dir_fd=top, dst_dir_fd=top)
            if not VERSION.fullmatch(Path(former).name):
                _free(top, _CURRENT)
            _link(top, _CURRENT, version)
        elif revision not in ("", _target(top, _REVISION)):
            with contextlib.suppress(OSError):  # the files are right
                _link(top, _REVISION, revision)
        _link_names(top, linked, bundle, former)
    return version


def _link_names(top: int, wanted: Collection[str], bundle: TrustBundle, former: str) -> None:
    """Let the wanted names lead through ``current``, and remove the other links that do."""
    present = {name for name in _NAMES if _target(top, name) == f"{_CURRENT}/{name}"}
    missing = [name for name in _NAMES if name in wanted and name not in present]
    issued = issued_files(_at(top), bundle, former) if missing else set()  # before any change: a key needs its leaf
    for name in missing:
        if name not in issued:
            _free(top, name)
        _link(top, name, f"{_CURRENT}/{name}")
    for name in present.difference(wanted):
        os.unlink(name, dir_fd=top)


def _free(top: int, name: str) -> None:
    """Set aside whatever has a name that the agent needs."""
    path = _at(top) / name
    set_aside(path) if is_dir(path) else make_room(path, lambda _: False)


def _at(descriptor: int) -> Path:
    return Path(f"/proc/self/fd/{descriptor}")


def remove_versions(workload: Workload, in_use: Collection[str]) -> None:
    """Remove all versions but the newest one and those ``in_use``, as far as that is possible."""
    if workload.directory is not None:
        with contextlib.suppress(OSError), opened(workload.directory) as top:
            password, found = keystore_password(workload)[0], read_files(workload)
            bundles = (found[1], *read_foreign(workload)) if found else ()
            for name in _unused_versions(top, in_use):
                _remove_version(top, name, password, bundles)


def _unused_versions(top: int, in_use: Collection[str]) -> list[str]:
    kept = {Path(_target(top, _CURRENT)).name, *in_use}
    return [name for name in os.listdir(top) if VERSION.fullmatch(name) and name not in kept]


def _remove_version(top: int, name: str, password: bytes | None, bundles: Sequence[TrustBundle]) -> None:
    """Delete the files of a version that the agent wrote. If others remain, set the directory aside."""
    try:
        version = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=top)
    except NotADirectoryError:
        _free(top, name)
        return
    try:
        own, others = written_files(_at(version), name, password, bundles)
        if others:
            _delete(version, own)
            set_aside(_at(top) / name, name=_CURRENT)
        else:  # after a crash, half a version would prove nothing
            shutil.rmtree(_REMOVED, ignore_errors=True, dir_fd=top)
            os.rename(name, _REMOVED, src_dir_fd=top, dst_dir_fd=top)
            shutil.rmtree(_REMOVED, ignore_errors=True, dir_fd=top)
    finally:
        os.close(version)


def _delete(version: int, names: Collection[str]) -> None:
    """Delete files of a version, without following a link."""
    for each in names:
        folder, _, last = each.rpartition("/")
        inner = os.open(folder or ".", os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=version)
        try:
            os.unlink(last, dir_fd=inner)
        finally:
            os.close(inner)


def is_applied(directory: Path, version: str) -> bool:
    """Return whether the command has succeeded for a version."""
    with opened(directory) as top:
        return _target(top, _APPLIED) == version


def set_applied(directory: Path, version: str, change: str = "") -> None:
    """Note that a command has succeeded for a version and a ``roots_change``. Otherwise it runs again after a restart."""
    with contextlib.suppress(OSError), opened(directory) as top:
        _link(top, _APPLIED, version)
        if change:
            _link(top, _ROOTS_APPLIED, change)


def roots_change(directory: Path) -> str:
    """Return a name for the changes of the roots since ``exec_roots`` succeeded; empty if there are none.

    Its first word differs between hosts, and stays with further changes.
    """
    with opened(directory) as top:
        return _roots_change(top)


def _roots_change(top: int) -> str:
    change = _target(top, _ROOTS_CHANGED)
    return "" if change == _target(top, _ROOTS_APPLIED) else change


def _written_roots(file: Path) -> set[bytes]:
    try:
        text = read_regular(file).decode("ascii")
        roots = () if text == NO_ROOT else read_all(text)
    except OSError, ValueError:
        return set()
    return {each.public_bytes(Encoding.DER) for each in roots}


def _version(workload: Workload, password: bytes | None, texts: Mapping[str, bytes]) -> str:
    return version_name((workload.user, workload.group, workload.key_mode), password, texts)


def _linked(texts: Mapping[str, bytes], password: bytes | None) -> set[str]:
    """Return the names that lead through ``current``."""
    return {name.partition("/")[0] for name in texts} | ({KEYSTORE, TRUSTSTORE} if password is not None else set())


def _content(
    workload: Workload, leaf: Leaf, bundle: TrustBundle, foreign: Foreign
) -> tuple[dict[str, bytes], bytes | None]:
    """Return the PEM files by name, and the password of the keystores."""
    partners = dict.fromkeys([*_written_foreign(workload)][:_FORMER_MAX], NO_ROOT) | {
        each.trust_domain: each.pem for each in foreign
    }
    texts = {
        CERT: leaf.chain_pem,
        KEY: leaf.key.reveal(),
        ROOTS: bundle.pem,
        COMBINED: leaf.key.reveal() + leaf.chain_pem,
        **{f"{FEDERATED}/{domain}.pem": text for domain, text in sorted(partners.items())},
    }
    return {name: text.encode() for name, text in texts.items()}, keystore_password(workload)[0]


def keystore_password(workload: Workload) -> tuple[bytes | None, str]:
    """Return the password of the keystores, and why Java may reject it; Unreadable."""
    file = workload.pkcs12_password_file
    return (None, "") if file is None or workload.directory is None else read_password(file)


def _holds(version: Path, texts: Mapping[str, bytes], password: bytes | None) -> bool:
    """Whether the directory of a version has all its files, undamaged, and none of a further partner."""
    try:
        for name in () if password is None else (KEYSTORE, TRUSTSTORE):
            _check_keystore(read_regular(version / name), password)
        is_exact = len(foreign_files(version)) <= len(foreign_names(texts))
        return is_exact and all(read_regular(version / name) == text for name, text in texts.items())
    except OSError, ValueError:
        return False


@lru_cache(maxsize=4096)  # opening a keystore is slow by design
def _check_keystore(data: bytes, password: bytes) -> None:
    pkcs12.load_pkcs12(data, password)


def _mode(name: str, workload: Workload) -> int:
    return _PUBLIC_MODE if name.partition("/")[0] in _PUBLIC else workload.key_mode


def _write_version(top: int, name: str, workload: Workload, texts: Mapping[str, bytes]) -> None:
    """Create the directory of a version."""
    with contextlib.ExitStack() as stack:
        folders = {"": stack.enter_context(_created(top, name))}
        if foreign_names(texts):
            folders[FEDERATED] = stack.enter_context(_created(folders[""], FEDERATED))
        written = [*folders.values()]
        for each, text in texts.items():
            folder, _, last = each.rpartition("/")
            # Nobody else can open the key before it has its owner.
            new = os.open(last, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folders[folder])
            file = stack.enter_context(os.fdopen(new, "wb"))
            if workload.user is not None or workload.group is not None:
                os.fchown(new, _or_unchanged(workload.user), _or_unchanged(workload.group))
            os.fchmod(new, _mode(each, workload))
            file.write(text)
            file.flush()
            written.append(new)
        for descriptor in written:  # the first call does most of the work for all
            os.fsync(descriptor)


@contextlib.contextmanager
def _created(parent: int, name: str) -> Iterator[int]:
    """Create a directory, and open it."""
    os.mkdir(name, 0o755, dir_fd=parent)
    descriptor = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _or_unchanged(identity: int | None) -> int:
    return -1 if identity is None else identity


def _target(top: int, name: str) -> str:
    """Return where a link leads; an empty text if there is no such link."""
    try:
        return os.readlink(name, dir_fd=top)
    except OSError:
        return ""


def _link(top: int, name: str, target: str) -> None:
    """Let a link lead to ``target``; one rename replaces whatever has this name."""
    draft = f"{_LINK}-{name}"  # a command may end while another thread writes files
    _unlink(top, draft)
    os.symlink(target, draft, dir_fd=top)
    os.rename(draft, name, src_dir_fd=top, dst_dir_fd=top)


def _unlink(top: int, name: str) -> None:
    """Remove a link of the agent. A copy that has followed the links has a directory in its place."""
    try:
        os.unlink(name, dir_fd=top)
    except FileNotFoundError:
        pass
    except IsADirectoryError:
        _free(top, name)


def _no_directory(parent: int, name: str, *, is_safe: bool) -> OSError:
    path = _at(parent).resolve() / name
    if is_safe or not stat.S_ISLNK(os.lstat(name, dir_fd=parent).st_mode):
        return NotADirectoryError(errno.ENOTDIR, f"{path} is not a directory; give another path")
    return NotADirectoryError(
        errno.ENOTDIR,
        f"{path} is a link in the directory of another user, who could lead the agent to any file with it, so the agent "
        "does not follow it; give the path to which it leads",
    )


@contextlib.contextmanager
def opened(directory: Path) -> Iterator[int]:
    """Open a directory, and create it if necessary; OSError if it is reached by a link in the directory of another user."""
    at = os.open("/", os.O_PATH)
    try:
        for name in (*directory.parts[1:], "."):
            is_safe = os.fstat(at).st_uid in (0, os.geteuid())
            flags = os.O_DIRECTORY | (0 if is_safe else os.O_NOFOLLOW) | (os.O_RDONLY if name == "." else os.O_PATH)
            try:
                inner = os.open(name, flags, dir_fd=at)
            except FileNotFoundError:
                refuse_broken_link(_at(at).resolve() / name)
                with contextlib.suppress(FileExistsError):  # another service has the same parent
                    os.mkdir(name, dir_fd=at)
                inner = os.open(name, flags | os.O_NOFOLLOW, dir_fd=at)
            except NotADirectoryError as exc:
                raise _no_directory(at, name, is_safe=is_safe) from exc
            os.close(at)
            at = inner
        yield at
    finally:
        os.close(at)
