"""Private loopback networks, in which archives with the same fixed ports can run at the same time. Linux only."""

import ctypes
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Callable
from pathlib import Path

_CLONE_NEWUSER = 0x10000000
_CLONE_NEWNET = 0x40000000
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 0x1


def enable_isolation() -> bool:
    """Returns whether the system permits `isolate_thread`. Call it before the process starts a thread."""
    if sys.platform != "linux":
        return False
    if _succeeds_in_child(isolate_thread):
        return True
    # Only root may create a network namespace outside a user namespace.
    if _succeeds_in_child(_enter_user_namespace, isolate_thread):
        _enter_user_namespace()
        return True
    return False


def isolate_thread() -> None:
    """Moves the calling thread to a new network namespace. The threads and processes that it starts inherit it."""
    _unshare(_CLONE_NEWNET)
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


def _enter_user_namespace() -> None:
    """Enters a new user namespace with the same user and group IDs."""
    user, group = os.geteuid(), os.getegid()
    _unshare(_CLONE_NEWUSER)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def _unshare(flags: int) -> None:
    # `os.unshare` needs Python 3.12.
    if ctypes.CDLL(None, use_errno=True).unshare(flags) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _succeeds_in_child(*steps: Callable[[], None]) -> bool:
    """Tries the steps in a child process, because they cannot be undone if a later one fails."""
    child = os.fork()
    if child == 0:
        status = 1
        try:
            for step in steps:
                step()
            status = 0
        finally:
            os._exit(status)
    return os.waitpid(child, 0)[1] == 0
