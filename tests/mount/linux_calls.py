"""System calls that Python lacks, and a way to make calls on a mount from a child process with a deadline."""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import textwrap

from tests.cluster.harness.real_cluster import ROOT
from tests.mount.real_mount import run_python

NOREPLACE, EXCHANGE, WHITEOUT = 1, 2, 4
_AT_FDCWD = -100
_AT_SYMLINK_FOLLOW = 0x400
_HANDLE_MAX = 128
_libc = ctypes.CDLL(None, use_errno=True)


def program(code):
    """Return Python source that runs `code` with this module's functions imported."""
    imports = f"import os, stat, sys; sys.path.insert(0, {str(ROOT)!r})\nfrom tests.mount.linux_calls import *\n"
    return imports + textwrap.dedent(code)


def calls(code, cwd):
    """Run `program(code)`, which must succeed, and return the words that it prints."""
    return run_python(program(code), cwd).split()


def error_of(call, *arguments):
    """Return the name of the errno with which the call fails, or "ok"."""
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return "ok"


def _checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def tmpfile(directory=".", flags=0, mode=0o666):
    return os.open(directory, os.O_TMPFILE | os.O_RDWR | flags, mode)


def link_descriptor(descriptor, name):
    source = b"/proc/self/fd/%d" % descriptor
    _checked(_libc.linkat(_AT_FDCWD, source, _AT_FDCWD, os.fsencode(name), _AT_SYMLINK_FOLLOW))


def rename2(old, new, flags):
    _checked(_libc.renameat2(_AT_FDCWD, os.fsencode(old), _AT_FDCWD, os.fsencode(new), flags))


def handle_of(path):
    """Return the `struct file_handle` of a path, in hexadecimal."""
    handle = ctypes.create_string_buffer(struct.pack("Ii", _HANDLE_MAX, 0), 8 + _HANDLE_MAX)
    _checked(_libc.name_to_handle_at(_AT_FDCWD, os.fsencode(path), handle, ctypes.byref(ctypes.c_int()), 0))
    return handle.raw[: 8 + struct.unpack_from("I", handle)[0]].hex()


def open_handle(handle, flags=os.O_RDONLY):
    """Open a handle on the mount of the working directory."""
    return _checked(_libc.open_by_handle_at(_AT_FDCWD, bytes.fromhex(handle), flags))


def read_handle(handle):
    return os.read(open_handle(handle), 100).decode()
