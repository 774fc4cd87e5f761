"""Builds the values of ACL and capability attributes, independently of the code under test."""

import struct

ACCESS = "system.posix_acl_access"
DEFAULT = "system.posix_acl_default"
CAPABILITY = "security.capability"
NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
"""cap_net_raw=ep"""

_TAGS = {"u": (1, 2), "g": (4, 8), "m": (16,), "o": (32,)}


def acl_value(text):
    """Encode setfacl's short form with numeric ids, such as `u::rw-,u:7:r--,g::---,m::r--,o::---`, in that order."""
    value = struct.pack("<I", 2)
    for entry in text.split(","):
        kind, number, letters = entry.split(":")
        bits = sum(bit for letter, bit in zip("rwx", (4, 2, 1), strict=True) if letter in letters)
        value += struct.pack("<HHI", _TAGS[kind][bool(number)], bits, int(number or 0xFFFFFFFF))
    return value
