"""Makes a child process look like macOS or Windows. Run the text of this file first: an import would load other modules too early.

``mypy --platform darwin`` or ``win32`` shows the names that the code uses and such a system lacks.
"""

from __future__ import annotations

import errno
import re
import selectors
import sys
from importlib import import_module

_ONLY_LINUX = {
    "os": r"O_(PATH|TMPFILE|DIRECT|NOATIME)|MFD_.*|memfd_create|.*xattr|sched_[gs]etaffinity|fdatasync|pipe2|pidfd_open"
    r"|posix_fa.*|POSIX_FADV_.*|eventfd.*|splice|copy_file_range|getrandom|[gs]etres[ug]id",
    "socket": r"TCP_(KEEPIDLE|USER_TIMEOUT|QUICKACK|CORK|INFO)|SO_(PEER|PASS)CRED|AF_NETLINK|SOCK_(CLOEXEC|NONBLOCK)",
    "select": r"epoll|EPOLL.*|POLLRDHUP",
    "signal": r"SIGRT.*|sigtimedwait|sigwaitinfo|pidfd_send_signal",
    "time": r"CLOCK_BOOTTIME",
}
_ONLY_UNIX = {
    "os": r"O_(NONBLOCK|NOFOLLOW|CLOEXEC|DIRECTORY|NOCTTY)|[gs]ete?[ug]id|getgroup.*|[fl]?chown|fchmod|killpg|pread|pwrite"
    r"|[gs]et_blocking|fork|register_at_fork|uname|statvfs",
    "socket": r"AF_UNIX|MSG_DONTWAIT",
    "select": r"poll|POLL.*",
    "signal": r"SIG(HUP|QUIT|KILL|TTIN|PIPE|ALRM|USR.|CHLD|WINCH)|alarm|setitimer|pthread_.*",
    "time": r"CLOCK_.*|clock_gettime.*|tzset",
}
_UNIX_MODULES = ("fcntl", "grp", "pwd", "resource", "termios")


def imitate(platform: str, *, only_names: bool) -> None:
    """Remove the names and paths that a platform lacks. Unless ``only_names``, also set ``sys.platform``."""
    _remove(_ONLY_LINUX)
    selectors.DefaultSelector = selectors.SelectSelector
    # These would load compiled parts of the other system.
    for module in ("asyncio", "ctypes", "ssl", "urllib.request", "uuid", "zoneinfo", "structlog"):
        import_module(module)
    if platform == "win32":
        _remove(_ONLY_UNIX)
        sys.modules.update(dict.fromkeys(_UNIX_MODULES))
    if not only_names:
        sys.platform = platform
    sys.addaudithook(_hide_paths)


def _remove(patterns: dict[str, str]) -> None:
    for module_name, pattern in patterns.items():
        module = import_module(module_name)
        for name in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, name)


def _hide_paths(event: str, arguments: tuple[object, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and re.match(r"/(proc|sys|dev/shm)\b", str(arguments[0])):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
