"""The list of users in CSV, as spreadsheets save it."""

from __future__ import annotations

import pytest

from dfslib.errors import InvalidArgument
from dfslib.model import UserRole
from dfslib.wire.user_csv import parse_users
from dfslib.wire.users import NewUserRequest

PLAIN = 'name,groups,quota,uid,role\nann,"design,sales",50G,1000,\nzoë,,,,admin\n'
USERS = [
    NewUserRequest(name="ann", groups=["design", "sales"], quota=50 << 30, uid=1000),
    NewUserRequest(name="zoë", role=UserRole.ADMIN),
]


@pytest.mark.parametrize(
    "data",
    [
        PLAIN.encode(),
        PLAIN.replace("\n", "\r\n").encode("utf-8-sig"),
        PLAIN.replace("\n", "\r").encode(),
        "name\tgroups\tquota\tuid\trole\nann\tdesign sales\t50G\t1000\nzoë\t\t\t\tadmin".encode("utf-16"),
        "sep=;\nUser Name; Groups ;QUOTA;UID;Role;;\nann ;design, sales;50 GB;1000,0;;\n;;;\nzoë;;;;Admin\n".encode(),
        'Staff, 2027\n\nrole,#note,name,uid,quota,group\n,"a\nb",ann,1000,50g, "design;sales"\nadmin,,zoë\n'.encode(),
    ],
)
def test_spreadsheet_formats_give_the_same_users(data):
    assert [user for _, user in parse_users(data)] == USERS


def test_directories_are_split_only_before_a_slash():
    [(_, user)] = parse_users(b'name,dirs\nann,"/a, b; /c d"')
    assert user.directories == ["/a, b", "/c d"]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "needs a header"),
        (b"ann,design\n", "needs a header"),
        (b"name\n", "has 0"),
        (b"name\nzo\xeb\n", "CSV UTF-8"),
        ("name;#full name\r\nzoe;Zoë Müller\r\n".encode("cp1252"), 'Save As with the type "CSV UTF-8'),
        (b"name,qouta\nann,1G\n", "line 1: unknown column 'qouta'"),
        (b"name,login\nAnn Lee,ann\n", "line 1: two columns"),
        (b'name,#note\n\nann,"a\nb"\n,x\n', "line 5: the name is missing"),
        (b"name,groups\nann,design,sales\n", "line 2: 'sales' is in no column"),
        (b"name;uid\nann;1.000\n", "line 2: the uid '1.000'"),
        (b"name,quota\nann,50\n", "line 2: the quota '50' must be a size with a unit"),
        (b"name,uid\nann,1000\nTotal,1000\n", "line 3: 'Total' looks like a row of totals"),
        (b'name,home\nann,"/home/ann\nbob,/home/bob\n', "line 2: the home has a line break"),
        (b"name,role\nann,boss\n", "line 2: the role"),
        (b"name\nann\nName\nbob\n", "line 3: the header is repeated"),
    ],
)
def test_errors_name_the_line_and_the_cause(data, message):
    with pytest.raises(InvalidArgument, match=message):
        parse_users(data)
