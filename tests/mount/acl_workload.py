"""A seeded program that changes ACLs, modes, owners and attributes as several users, in the working directory.

`acl_workload.py SEED STEPS` prints the result of each call and the state of its path. Without arguments, it prints the
state of the whole tree and what each user may do there. It must be run by root.
"""

import errno
import os
import random
import stat
import sys
from contextlib import contextmanager, suppress

from tests.acls import ACCESS, CAPABILITY, DEFAULT, NET_RAW, acl_value

USERS = {0: (0, []), 1001: (2001, []), 1002: (2002, [2001]), 1003: (2003, [2001, 2002]), 1004: (2004, [])}
"""The primary and supplementary groups of each uid."""
GROUPS = [0, 2001, 2002, 2003]
PATHS = ["a", "b", "c", "d", "e", "d/a", "d/b", "d/d", "e/a", "e/d", "d/d/a"]
NAMES = ["user.u", "trusted.t", "security.NTACL", CAPABILITY]


@contextmanager
def acting_as(uid):
    gid, groups = USERS[uid]
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def random_acl(chance):
    def bits():
        return chance.choice(["rwx", "rwx", "r-x", "rw-", "r--", "-wx", "-w-", "--x", "---"])

    users = [f"u:{uid}:{bits()}" for uid in list(USERS)[1:] if chance.random() < 0.3]
    groups = [f"g:{gid}:{bits()}" for gid in GROUPS if chance.random() < 0.3]
    mask = [f"m::{bits()}"] if users or groups or chance.random() < 0.3 else []
    return acl_value(",".join([f"u::{bits()}", *users, f"g::{bits()}", *groups, *mask, f"o::{bits()}"]))


def write(path, flags, mode=0):
    descriptor = os.open(path, flags | os.O_NONBLOCK, mode)
    try:
        if not flags & os.O_TRUNC:
            os.write(descriptor, b"data")
    finally:
        os.close(descriptor)


def random_call(chance, path):
    """Return a function and its arguments. Set-id bits are only for directories: test_privileges.py covers files."""
    is_directory = path.endswith(("d", "e"))
    mode = chance.choice([0o777, 0o777, 0o666, chance.randrange(0o1000)])
    mode |= chance.choice([0, 0, 0o1000, 0o2000]) if is_directory else 0
    name = chance.choice(NAMES)
    other = chance.choice([one for one in PATHS if one.endswith(("d", "e")) == is_directory])
    common = [
        (os.setxattr, path, ACCESS, random_acl(chance)),
        (os.setxattr, path, ACCESS, random_acl(chance)),
        (os.setxattr, path, DEFAULT, random_acl(chance)),
        (os.removexattr, path, chance.choice([ACCESS, DEFAULT])),
        (os.chmod, path, mode),
        (os.chown, path, chance.choice([-1, *USERS]), chance.choice([-1, *GROUPS])),
        (os.setxattr, path, name, NET_RAW),
        (os.getxattr, path, name),
        (os.removexattr, path, name),
        (os.rename, path, other),
    ]
    if not os.path.lexists(path) and chance.random() < 0.8:
        return (os.mkdir, path, mode) if is_directory else (write, path, os.O_WRONLY | os.O_CREAT, mode)
    if is_directory:
        own = [(os.mkdir, path, mode), (os.mkdir, path, mode), (os.rmdir, path), (listed, path)]
        return chance.choice([*common, *own, (os.setxattr, path, DEFAULT, random_acl(chance))])
    own = [
        (write, path, os.O_WRONLY | os.O_CREAT, mode),
        (write, path, os.O_RDWR | os.O_CREAT, mode),
        (os.mknod, path, stat.S_IFREG | mode),
        (write, path, os.O_WRONLY | os.O_TRUNC),
        (os.truncate, path, 2),
        (os.setxattr, path, CAPABILITY, NET_RAW),
        (os.unlink, path),
    ]
    return chance.choice([*common, *own])


def listed(path):
    return sorted(entry.name for entry in os.scandir(path))


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def state(path):
    found = os.lstat(path)
    values = {name: os.getxattr(path, name).hex() for name in sorted(os.listxattr(path))}
    allowed = {}
    for uid in USERS:
        with acting_as(uid):
            allowed[uid] = [wanted for wanted in range(1, 8) if os.access(path, wanted, effective_ids=True)]
    return stat.filemode(found.st_mode), found.st_uid, found.st_gid, values, allowed


def main(seed, steps):
    chance = random.Random(seed)
    for step in range(steps):
        path = chance.choice(PATHS)
        function, *arguments = random_call(chance, path)
        owner = 0
        with suppress(OSError):
            owner = os.lstat(path).st_uid
        uid, umask = chance.choice([0, 0, owner, owner, *USERS]), chance.choice([0, 0o022, 0o027, 0o077])
        os.umask(umask)
        with acting_as(uid):
            result = outcome(function, *arguments)
        # Listing attributes flushes the mount's write-back, so most steps do without.
        after = outcome(state, path) if chance.random() < 0.3 else ""
        print(step, uid, oct(umask), function.__name__, arguments, result, after)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        main(*map(int, sys.argv[1:]))
    else:
        for one in PATHS:
            print(one, outcome(state, one))
