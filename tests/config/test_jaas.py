"""The users of a JAAS file are those that ZooKeeper finds in it."""

from __future__ import annotations

import pytest

from coord.config.zookeeper.jaas import decode_jaas, server_users
from coord.model.errors import ConfigError


@pytest.mark.parametrize(
    ("options", "users"),
    [
        ('username="a" password="b" User_c="d"', {}),
        ('user_a.b-1 = p$_*.-é "user_c@D"=""', {"a.b-1": "p$_*.-é", "c@D": ""}),
        ('user_a="1" user_a="${unset}"; Other OPTIONAL user_a="3" user_b=x', {"a": "3", "b": "x"}),
        ('/* user_a="1"\n*/ // user_b="2"\r user_c=x/y user_d="4"\n', {"c": "x"}),
        ('user_a="}" user_b=";" user_c="//*"', {"a": "}", "b": ";", "c": "//*"}),
        (r'user_a="\"\\\t\101\477\u0041"', {"a": "\"\\\tA'7u0041"}),
        ("user_a=x /\n user_b=y\n", {"a": "x"}),
        ('user_a="unclosed \n', {"a": "unclosed "}),
        ('other="${unset}" user_a="${/}${{${b}}}${c"', {"a": "/${{${b}}}${c"}),
    ],
)
def test_server_users_parses_the_users_and_passwords_of_a_section(options, users):
    text = f'Server {{ any.Module required {options}; }}; Client {{ M required user_z="z"; }};'
    assert server_users(text) == users
    assert server_users(text, "Client") == {"z": "z"}


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("user_a='secret'; };", "line 2: expected a value in double quotes"),
        ("user_a=1secret; };", "line 2: expected a value in double quotes"),
        ("user_a=my secret; };", "line 2: expected '='"),
        ('user_a="secret"\r\n};', "line 3: .* ';' after the last option"),
        ("user_a=my;very secret; };", "line 2: expected a login module"),
        ('user_a="secret"; }', "line 2: expected ';' after '}'"),
        ('user_a="secret; };', "the file ends"),
        ('user_a="${secret}"; };', "line 2: the password uses a Java property"),
        ("; }; # secret", "line 2: .*comments start with"),
        ("; }; Server {};", "line 2: an earlier section has the same name"),
    ],
)
def test_errors_give_the_line_and_no_password(rest, message):
    with pytest.raises(ConfigError, match=message) as raised:
        server_users("Server { Module required\n" + rest)
    assert "secret" not in str(raised.value)


def test_bytes_that_are_not_utf8_give_the_password_that_java_reads():
    text = decode_jaas(b'Server { Module required user_a="caf\xe9"; };')
    assert server_users(text) == {"a": "caf\ufffd"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_slash_before_crlf_comments_out_only_its_own_line(encoding):
    data = 'Server { Module required /\r\nuser_a="café"; };'.encode(encoding)
    assert server_users(decode_jaas(data)) == {"a": "café"}
