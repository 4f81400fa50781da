"""Regular expressions in auth_to_local rules. Expected names are from ZooKeeper 3.8 on Java 17."""

from __future__ import annotations

import pytest

from coord.model.kerberos import Naming, parse_rules

CLOUDERA = r"RULE:[1:$1@$0](.*@\QA.B\E$)s/@\QA.B\E$//DEFAULT"
NAMES = [
    (CLOUDERA, "ann@A.B", "ann"),
    (CLOUDERA, "ann@AxB", "ann@AxB"),
    (r"RULE:[1:$1]s/\Qa.\E+/x/", "a..a.@R", "xa."),
    (r"RULE:[1:$1]s/\Q$/x/", "PC$@R", "PCx"),
    (r"RULE:[1:$1]s/\\Q/x/", r"a\Q@R", "ax"),
    (r"RULE:[1:$1]s/[\Qa-c]\E]/x/g", "abc-]@R", "xbxxx"),
    (r"RULE:[1:$1](\w+)", "jürgen@R", "jürgen@R"),
    (r"RULE:[1:$1]s/\d/x/g", "1٣@R", "x٣"),
    (r"RULE:[1:$1]s/(?i)[aé]/x/g", "AÉ@R", "xÉ"),
    (r"RULE:[1:$1]s/\b/-/g", "éa@R", "-éa-"),
    (r"RULE:[1:$1]([\w-.]+)", "a-b.c@R", "a-b.c"),
    (r"RULE:[1:$1]s/[a||~~]/x/g", "a|~b@R", "xxxb"),
    (r"RULE:[1:$1]s/[\p{Upper}_]\P{Alpha}\z/x/", "A1B2@R", "A1x"),
    (r"RULE:[1:$1]s/(?<one>.)\k<one>/${one}/", "abb@R", "ab"),
    (r"RULE:[1:$1]s/(a)(b)?/$10$2$01\1/", "a@R", "a0a1"),
    (r"RULE:[1:$1]s/(.)(.)(.)(.)(.)(.)(.)(.)(.)(.)/$10/", "abcdefghij@R", "j"),
    (r"RULE:[1:$1]s/a*?/-/g", "aa@R", "-a-a-"),
    (r"RULE:[1:\$01]", "a@R", r"\a"),
    (r"RULE:[1:$1](.*)", "a\u2028@R", "a\u2028@R"),
]


@pytest.mark.parametrize(("rules", "principal", "name"), NAMES)
def test_rules_use_java_regex_semantics(rules, principal, name):
    """With Python's semantics, each of these would be rejected or give another identity."""
    assert Naming(parse_rules(rules), remove_realm=True).name_of(principal, "R") == name


@pytest.mark.parametrize(
    ("substitution", "name"),
    [
        (r"s/^(?!(root|admin))(.*)\.x$/$2/", "ann"),
        (r"s/^(?:[a-z]*)+\.(x)/$1/", "x"),
        (r"s/(\w*)+/b/", "b.x"),
        (r"s/\056/-/", "ann-x"),
    ],
)
def test_rules_that_mean_the_same_in_java_and_python_are_accepted(substitution, name):
    """Release 0.3.0 accepted these. A group that captures differently is harmless if it
    is unused.
    """
    naming = Naming(parse_rules(f"RULE:[1:$1]{substitution}"), remove_realm=True)
    assert naming.name_of("ann.x@R", "R") == name


def test_python_only_regex_syntax_is_accepted():
    """Release 0.3.0 documented Python's syntax."""
    naming = Naming(parse_rules("RULE:[1:$1]s/(?P<n>a{,2})b/$1/"), remove_realm=True)
    assert naming.name_of("aab@R", "R") == "aa"


@pytest.mark.parametrize(
    ("rules", "reason"),
    [
        ("RULE:[1:$1]([a-z&&[^b]])", "&& are not supported"),
        ("RULE:[1:$1]([[:alpha:]])", "&& are not supported"),
        (r"RULE:[1:$1](\p{L})", r"\p{L} is not supported"),
        (r"RULE:[1:$1](\0141)", r"\0141 is not supported"),
        (r"RULE:[1:$1]([\v])", r"\v is not supported"),
        (r"RULE:[1:$1](\h)", r"bad escape \h"),
        ("RULE:[1:$1]s/(?x)a b//", "flags in (?x)"),
        ("RULE:[1:$1]s/(?!(a))./$1/", "must not capture"),
        (r"RULE:[1:$1]s/(?!(a))\1//", "must not capture"),
        ("RULE:[1:$1]s/(a|)*/$1/", "must not match empty text"),
        ("RULE:[1:$1](a{99999999999})", "too large"),
        ("RULE:[1:$1]s/a/${b}/", "must name a group"),
        ("RULE:[1:$10]", "must name a component"),
        (r"RULE:[1:\$5]", "must name a component"),
        ("RULE:[1:$1]s/a/b/L DEFAULT", "has L after 1 valid rule"),
    ],
)
def test_unsupported_rule_is_rejected_with_the_reason(rules, reason):
    with pytest.raises(ValueError, match="must") as caught:
        parse_rules(rules)
    assert reason in str(caught.value)
