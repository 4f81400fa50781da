"""Describes the public interfaces of a source tree and of a server that runs it."""

from __future__ import annotations

import contextlib
import json
import re
import shlex

from coord_client import sync
from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import HOST, free_port
from tests.support.cluster.released_servers import Server
from tests.support.cluster.releases import COMPAT, CURRENT
from tests.system.compat.compare import AT_LEAST, REQUIRED

JOB_VARIABLES = ("COORD_TOKEN", "COORD_ROLE", "COORD_PATH", "COORD_GUARD", "COORD_HOSTS")
COMMAND_LINES = (
    "coord create --json /cli value",
    "coord create /cli",
    "coord set --json /cli other",
    "coord get --json /cli",
    "coord get /missing",
    "coord get --no-such-flag",
    "coord get --hosts {closed} --timeout 0.2 /cli",
    "coord stat --json /cli",
    "coord ls --json /",
    "coord tree --json /cli",
    "coord history --json /cli",
    "coord acl get --json /cli",
    "coord txn --json 'set /cli third'",
    "coord status --json",
    "coord digest --json",
    "coord member list --json",
    "coord snapshot --json",
    "coord version --json",
    f"coord lock /lock -- printenv {' '.join(JOB_VARIABLES)}",
    "coord elect /election -- sh -c 'exit 42'",
    "coord lock /lock -- ./no-such-program",
    "coord lock /lock -- ./valid.edn",
    "coord serve --set no.such=1",
    "coord repair --hosts {hosts} --dir {data}",
    "coord restore valid.edn --dir restored",
    "jepsen_lite check --format knossos --model register --min-ok 1 --json valid.edn",
    "jepsen_lite check --format knossos --model register --min-ok 1 invalid.edn",
    "jepsen_lite check --format knossos --model register --min-ok 9 valid.edn",
    "jepsen_lite check --no-such-flag",
    "coord role add --json app --write /cli",
    "coord user add --json ann --role app --no-password",
    "coord token create --json ann --ttl 30d --description deploy",
    "coord role list --json",
    "coord user list --json",
    "coord token list --json",
    "coord user whoami --json",
    "coord certs issue --json --client ann",
    "coord backup --json backup.snapshot",
    "coord backup backup.snapshot",
    "coord verify --json backup.snapshot",
    "coord verify valid.edn",
    "coord export --json /cli --file cli.export",
    "coord import file --json cli.export --id 1 --dir imported --initial 1={closed}/{hosts}",
    "coord revert --json /cli --to {first_revision} --yes",
    "coord top --json --count 1 --interval 0.2",
    "coord create --json -p /services/web/one 192.0.2.1:80",
    "coord services --json",
    "coord mirror push --json certs/ann /mirror --once",
    "coord agent --config valid.edn --check",
    "coord role add --json backups --backup",
    "coord certs revoke --json --client ann",
    "coord verify --json cli.export",
    "coord config from-keepalived --json keepalived.conf",
    "coord upgrade finalize --json --yes",
    "coord drop-history --json --all --yes",
    "coord du --json /services",
    "coord find --json 192.0.2.1 /services --in values",
    "coord find absent /services",
    "coord user update --json ann --kerberos",
    "coord backup --json measured.snapshot --metrics-file backup.prom",
    "coord compact --json --dir imported",
    "coord compact --dir {data}",
    "coord config from-keepalived --strict keepalived.conf",
    "jepsen_lite check --format knossos --model register --min-ok 1 --json invalid.edn",
    "coord status --json --wait 1s",
    "coord set /cli fourth",
    "coord get --json /cli --revision 999999999999999",
    "coord revert --json /cli --from backup.snapshot --yes",
    "coord revert --json /copy --from cli.export --from-path /cli --only-missing --yes",
    "coord services drain --json web @192.0.2.1:80",
    "coord services undrain --json web @192.0.2.1:80",
    "jepsen_lite check --format knossos --model register --min-ok 1 --initial 0 valid.edn",
    "coord cp --json /cli /copied --yes",
    "coord acl set --json /copied world:anyone:crwa --recursive --yes",
    "coord export --json /cli --readable cli.json",
    "coord verify --json cli.json",
    "coord cron --run-now /missing",
    "coord certs replace-ca --json start",
    "coord restore --json backup.snapshot --dir imported --replace --isolated",
    "coord restore --json backup.snapshot --dir imported --replace --isolated --keep-tokens",
    "coord set-aside --json --dir imported",
    "coord set-aside --dir {data}",
    "coord load --json /loaded cli.json --from-path /cli --check",
    "coord load --json /loaded cli.json --from-path /cli --delete --yes",
    "coord revert --json /cli --from backup.snapshot --hide-values --dry-run",
    "coord role add --json fencers --write-acl /cli",
    "coord docs --json",
    "coord docs no-such-page",
    "jepsen_lite check --format knossos --model cas-register --min-ok 1 --search-limit 9 valid.edn",
    "jepsen_lite check --format knossos --model cas-register --min-ok 1 --search-limit 0 valid.edn",
    "coord create --json /opened --no-inherit-acl",
    "coord cp --json /cli /copied --allow-open --show-values --yes",
    "coord mirror push --json certs/ann /mirror --once --hidden",
    "coord restore --json backup.snapshot --dir revoked --isolated --revoke-tokens",
    (
        "coord import file --json cli.export --id 1 --dir warned --initial 1={closed}/{hosts}"
        " --ignore-warnings"
    ),
    "coord create --json /given --acl world:anyone:crwa",
    "coord set --json --create /given/set value --acl world:anyone:ra",
    "coord txn --json --acl world:anyone:ra 'create /given/txn'",
    "coord mirror pull --json /given pulled --once --mode 640",
)
"""Run in this order. Append lines for what a release adds."""
OWN_PROCESS = ("lock", "elect", "serve")
"""Commands that start a job or configure the whole process."""
ENUMERATED_LABELS = ("queue", "check", "certificate", "listener", "limit")
"""Metric labels whose values do not depend on what the server has done."""
HISTORY = """\
{:process 0, :type :invoke, :f :write, :value 1}
{:process 0, :type :ok, :f :write, :value 1}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 1, :type :ok, :f :read, :value %d}
"""
KEEPALIVED = "vrrp_instance web {\n interface lo\n virtual_ipaddress {\n  192.0.2.10/24\n }\n}\n"


def describe(source, scratch, *pinned):
    """Every section of ``surface.json.gz``. See ``introspect.py`` for ``pinned``."""
    source.output("-m", "coord", "certs", "init", "--server", f"1={HOST}", cwd=scratch)
    # Some metrics exist only with TLS or an audit log.
    features = {
        "COORD_TLS_DIR": str(scratch / "certs" / "server-1"),
        "COORD_TLS_MODE": "optional",
        "COORD_AUDIT_FILE": str(scratch / "audit.log"),
    }
    with Server(scratch / "surface", settings=features) as server:
        server.serve(source)
        results = dict(_results(source, server, scratch))
        http, metrics = _http(server), server.http("GET", "/metrics").text
    settings = source.output("-m", "coord", "config", "keys", "--json").splitlines()
    names = json.loads(source.output("-m", "jepsen_lite", "list", "--json"))
    return json.loads(source.output(COMPAT / "introspect.py", *pinned)) | {
        "settings": {
            each["key"]: {"default": each["default"], "variable": each["variable"]}
            for each in map(json.loads, settings)
        },
        "http": http,
        "metrics": dict(re.findall(r"# TYPE (coord\w+) (\w+)", metrics)),
        "metric labels": _labels(metrics),
        "jepsen-lite names": {kind: dict.fromkeys(each, True) for kind, each in names.items()},
        "results": results,
    }


def promised(found, reference):
    """The Python names in ``found`` that the text of the ``reference`` shows.

    The reference lists a name of the client once, even if several modules export it. A member
    counts if its class's entry shows it. A constructor counts unless the class is listed with
    ``()``, as one that programs only receive.
    """
    listed = " ".join(re.findall(r"<!-- generated: python (.*) -->", reference)).split()
    listed = {re.sub(r"^coord_client\S*\.", "coord_client.", each) for each in listed}
    entries = dict(re.findall(r"(?ms)^### class (\w+)$(.*?)(?=^### |^<!-- end)", reference))

    def is_shown(name):
        module, _, qualified = name.partition(":")
        owner, _, member = qualified.partition(".")
        entry = f"{'coord_client' if module.startswith('coord_client') else module}.{owner}"
        if member in ("__init__", "__new__"):
            return entry in listed
        if not {entry, f"{entry}()"} & listed:
            return False
        if not member or member.startswith("__"):
            return True
        return bool(re.search(rf"(?m)(^#### \w+\.|^- `|\[`){member}(`|$)", entries[owner]))

    return {name: facts for name, facts in found.items() if is_shown(name)}


def _labels(metrics):
    """The labels of each series that has a sample."""
    found = {}
    for series, labels in re.findall(r"^(coord\w+)(\{.*\})?", metrics, re.MULTILINE):
        found.setdefault(series, {})
        for label, value in re.findall(r'(\w+)="([^"]*)', labels):
            values = found[series].setdefault(label, {})
            if label in ENUMERATED_LABELS:
                values[value] = True
    found.pop("coord_slow_operations_total", None)  # Only a busy machine produces a sample.
    return found


def _results(source, server, scratch):
    """The exit code of each command line, and the keys of its JSON output."""
    (scratch / "valid.edn").write_text(HISTORY % 1)
    (scratch / "invalid.edn").write_text(HISTORY % 2)
    (scratch / "keepalived.conf").write_text(KEEPALIVED)
    values = {"closed": f"{HOST}:{free_port()}", "data": server.directory, "hosts": server.client}
    for line in COMMAND_LINES:
        words = [word.format(**values) for word in shlex.split(line)]
        done = _run(source, words, server.command_environment, scratch)
        result = {"exit code": done.returncode}
        if "--json" in words and done.stdout:
            result["keys"] = _keys(json.JSONDecoder().raw_decode(done.stdout)[0])
        if "first_revision" not in values:
            with sync.connect(server.client) as client:
                values["first_revision"] = client.get("/cli").stat.czxid
        yield line, result


def _run(source, words, environment, directory):
    if source is not CURRENT or words[0] != "coord" or words[1] in OWN_PROCESS:
        return source.run("-m", *words, environment=environment, cwd=directory)
    with contextlib.chdir(directory):
        return run_coord(*words[1:], environment=environment)


def _keys(value):
    if isinstance(value, dict):
        return {key: _keys(each) for key, each in value.items() if key.isidentifier()}
    return {"[]": _keys(value[0])} if isinstance(value, list) and value else {}


def _http(server):
    found = {
        f"GET {path}": server.http("GET", path).status_code for path in ("/", "/livez", "/readyz")
    }
    document = server.http("GET", "/v1/openapi.json").json()
    for name, schema in document["components"]["schemas"].items():
        found[f"schema {name}"] = _schema(schema, is_input=False)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            parameters = {f"{each['in']} {each['name']}": each for each in operation["parameters"]}
            found[route] = {REQUIRED: [n for n, each in parameters.items() if each.get("required")]}
            for name, each in parameters.items():
                found[route][name] = _schema(each["schema"], is_input=True)
            bodies = {"request": operation.get("requestBody", {}), **operation["responses"]}
            for name, body in bodies.items():
                for kind, content in body.get("content", {}).items():
                    schema = _schema(content["schema"], is_input=name == "request")
                    found[f"{route} {name} {kind}"] = schema
    return found


def _schema(schema, *, is_input):
    """The parts of a JSON schema that programs depend on, with sets as maps so they can grow."""
    found = {key: schema[key] for key in ("$ref", "const", "default") if key in schema}
    choices = [*schema.get("anyOf", ()), *schema.get("oneOf", ())]
    for key in ("type", "enum"):
        values = schema.get(key, [])
        found |= {f"{key} {v}": True for v in ([values] if isinstance(values, str) else values)}
    if is_input:
        found |= {key: {AT_LEAST: schema[key]} for key in schema if key.startswith("max")}
    parts = {f".{name}": each for name, each in schema.get("properties", {}).items()}
    parts |= {f"choice {number}": each for number, each in enumerate(choices)}
    if "items" in schema:
        parts["[]"] = schema["items"]
    if is_input and "properties" in schema:
        found[REQUIRED] = schema.get("required", [])
    return found | {name: _schema(each, is_input=is_input) for name, each in parts.items()}
