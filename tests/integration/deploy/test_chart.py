"""What the Helm chart renders. test_kubernetes_guide.py covers what needs a cluster."""

import base64
import functools
import re
import tomllib

import pytest

import raftkv
from raftkv.cli.commands.gateway import gateway
from raftkv.cli.kubernetes.__main__ import command
from raftkv.config.loader import SETTINGS, load_config, parse_config
from raftkv.config.schema import NumberPair
from raftkv.config.value_types import Switch
from tests.support.deploy.chart import (
    CHART,
    NAMESPACE,
    RefusedError,
    container_of,
    helm,
    load,
    parent_chart,
    render,
    variables_of,
)
from tests.support.repo import ROOT
from tests.tools.manifests import generated

pytestmark = pytest.mark.slow

S3 = {"url": "s3://backups/raftkv"}
ON_SSD = {"matchExpressions": [{"key": "disk", "operator": "In", "values": ["ssd"]}]}
AWAY_FROM_WEB = {
    "weight": 10,
    "podAffinityTerm": {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "web"}}},
}
AFFINITY = {
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [ON_SSD]}
    },
    "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [AWAY_FROM_WEB]},
}
SPREAD = {"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
COMBINATIONS = {
    "defaults": {},
    "tls and s3": {"tls": {"enabled": True}, "s3": S3},
    "given secrets": {
        "existingSecret": "mine",
        "tls": {"enabled": True, "secrets": {"raftkv-0": "first"}},
        "s3": S3 | {"archive": False},
        "networkPolicy": {"enabled": False},
        "podSecurityContext": None,
    },
    "gateway": {"gateway": {"enabled": True}, "networkPolicy": {"monitoring": []}},
    "maintenance": {"maintenance": True, "s3": S3},
    "everything": {
        "image": {"repository": "registry.example.net/raftkv", "tag": "1", "pullSecrets": ["pull"]},
        "nodes": 5,
        "antiAffinity": "preferred",
        "storage": {"size": "1Ti", "className": "fast"},
        "maxmemory": "1gb",
        "config": {
            "limits": {"clients_max": 1000000},
            "timing": {"election_timeout_ms": [500, 900]},
            "caches": [{"db": 1, "prefix": 'page:$(HOME)"\u00e9<', "size": "100mb"}],
        },
        "tls": {"enabled": True, "issuerRef": {"name": "ca", "kind": "ClusterIssuer"}},
        "s3": S3 | {"endpoint": "https://s3.example.net", "region": "auto", "privateCA": True},
        "restore": {"from": "s3://backups/raftkv-1/archive", "at": 1798923000123456},
        "gateway": {"enabled": True, "redis": "redis://redis.shop.svc:6379"},
        "networkPolicy": {"clients": [{"namespaceSelector": {"matchLabels": {"team": "web"}}}]},
        "metrics": {"serviceMonitor": True, "rules": True, "labels": {"release": "prometheus"}},
        "podAnnotations": {"team": "web"},
        "commonLabels": {"owner": "shop", "release": "other"},
        "podLabels": {"tier": "data"},
        "affinity": AFFINITY,
        "topologySpreadConstraints": [SPREAD],
        "podSpec": {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}]},
    },
}
CUSTOM_KINDS = {"Certificate", "PodMonitor", "PrometheusRule", "ServiceMonitor"}
each_combination = pytest.mark.parametrize("name", COMBINATIONS)


@functools.cache
def rendered(name, release="raftkv"):
    """Return the objects by kind and name, with an application that has the sidecar."""
    found = load(helm("template", release, CHART, values=COMBINATIONS[name]))
    (patch,) = load(next(one["data"]["patch"] for one in found if "patch" in one.get("data", ())))
    template = patch["spec"]["template"]
    context = template["spec"]["initContainers"][0]["securityContext"]
    template["spec"]["containers"] = [{"name": "worker", "image": "x", "securityContext": context}]
    patch["spec"]["selector"] = {"matchLabels": template["metadata"]["labels"]}
    head = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "worker"}}
    return {(one["kind"], one["metadata"]["name"]): one for one in (*found, head | patch)}


def pods_of(objects):
    specs = ((name, one.get("spec", {})) for (_, name), one in objects.items())
    specs = ((name, one.get("jobTemplate", {"spec": one})["spec"]) for name, one in specs)
    return {name: one["template"] for name, one in specs if "template" in one}


def containers_of(pod):
    return [*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"]]


def selected(labels, pods):
    return {
        name for name, pod in pods.items() if labels.items() <= pod["metadata"]["labels"].items()
    }


@each_combination
def test_the_chart_passes_lint(name):
    assert "0 chart(s) failed" in helm("lint", "--strict", CHART, values=COMBINATIONS[name])


@pytest.mark.parametrize("version", ["1.29", "1.37"])
def test_the_objects_pass_the_published_schemas(version):
    validator = pytest.importorskip("kubernetes_validate")
    distinct = {repr(one): one for name in COMBINATIONS for one in rendered(name).values()}
    for one in distinct.values():
        if one["kind"] not in CUSTOM_KINDS:
            assert validator.validate(one, version, strict=True) == version


@each_combination
def test_every_pod_meets_the_restricted_standard(name):
    """Stricter than the standard: it allows only the fields that are known to comply."""
    for pod in pods_of(rendered(name)).values():
        spec = pod["spec"]
        assert not [key for key in spec if key.startswith("host")]
        for volume in spec["volumes"]:
            assert volume.keys() <= {"name", "configMap", "emptyDir", "projected", "secret"}
        for container in containers_of(pod):
            assert not re.search(r"'host(Port)?'", repr(container))
            context = spec.get("securityContext", {}) | container["securityContext"]
            for key in ("runAsUser", "runAsGroup", "fsGroup", "fsGroupChangePolicy"):
                assert context.pop(key, None) != 0
            assert context == {
                "runAsNonRoot": True,
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
                "readOnlyRootFilesystem": True,
            }


@each_combination
def test_every_mount_has_its_volume_and_every_command_parses(name):
    for pod in pods_of(rendered(name)).values():
        volumes = {one["name"] for one in pod["spec"]["volumes"]} | {"data", "undo"}
        for container in containers_of(pod):
            assert {one["name"] for one in container.get("volumeMounts", ())} <= volumes
            match container.get("command", []) + container.get("args", []):
                case ["gateway", *words]:
                    assert gateway.make_context("gateway", words).params["resume"]
                case ["python", "-m", "raftkv.cli.kubernetes", program, *words]:
                    command.commands[program].make_context(program, words)


def config_of(name, directory):
    """Return the config of the first node, for a combination or for values."""
    objects = rendered(name) if isinstance(name, str) else render(name)
    variables = variables_of(container_of(objects["StatefulSet", "raftkv"]), "raftkv-0")
    (directory / "node.toml").write_text(objects["ConfigMap", "raftkv"]["data"]["node.toml"])
    return load_config(directory / "node.toml", environment=variables).config


@each_combination
def test_the_config_loads_and_tls_leaves_no_plain_port(name, tmp_path):
    config, has_tls = config_of(name, tmp_path), "tls" in COMBINATIONS[name]
    assert len(config.members) == rendered(name)["StatefulSet", "raftkv"]["spec"]["replicas"]
    assert config.notifications.durable_pubsub is None
    assert bool(config.listen.client) != has_tls
    assert config.tls.peers == config.tls.admin == ("required" if has_tls else "off")


def test_large_numbers_and_pairs_arrive_unchanged(tmp_path):
    config = config_of("everything", tmp_path)
    assert (config.limits.clients_max, config.timing.election_timeout_ms) == (1000000, (500, 900))
    variables = rendered("everything")["ConfigMap", "raftkv-s3"]["data"]
    assert variables["RESTORE_AT"] == "1798923000123456"


def test_settings_change_the_file_and_add_no_variable(tmp_path):
    """Helm 3 would never remove a variable that a failed upgrade has added."""

    def names(name):
        return {one["name"] for one in container_of(rendered(name)["StatefulSet", "raftkv"])["env"]}

    assert names("everything") == names("given secrets")
    (rule,) = config_of("everything", tmp_path).caches
    assert (rule.db, rule.prefix.decode()) == (1, 'page:$(HOME)"\u00e9<')


def test_a_setting_may_refer_to_the_name_of_the_pod(tmp_path):
    values = {"config": {"security": {"data_key_file": "/keys/$(RAFTKV_NODE_ID)"}}}
    assert config_of(values, tmp_path).security.data_key_file == "/keys/raftkv-0"


def test_switches_and_pairs_may_be_texts_as_in_variables(tmp_path):
    texts = {Switch: ("No", False), NumberPair: ("1500, 2s", (1500, 2000))}
    cases = {key: texts[type(one.kind)] for key, one in SETTINGS.items() if type(one.kind) in texts}
    values = {}
    for key, (text, _) in cases.items():
        section, name = key.split(".")
        values.setdefault(section, {})[name] = text
    config = config_of({"config": values}, tmp_path)
    for key, (_, expected) in cases.items():
        assert functools.reduce(getattr, key.split("."), config) == expected


def test_the_plain_manifests_have_the_settings_of_the_chart():
    (plain,) = load((CHART.parent / "kubernetes/config.yaml").read_text())
    ours = rendered("defaults")["ConfigMap", "raftkv"]
    assert tomllib.loads(plain["data"]["node.toml"]) == tomllib.loads(ours["data"]["node.toml"])


def test_the_preflight_gets_the_config_of_the_nodes_before_the_urls_are_written(tmp_path):
    objects = rendered("everything")
    jobs = [objects["Job", f"raftkv-{one}"] for one in ("preflight", "rollback")]
    for job in jobs:
        variables = variables_of(container_of(job), "raftkv-0")
        found = parse_config(variables["CONFIG_FILE_TEXT"], source="", environment=variables)
        assert found.config == config_of("everything", tmp_path)
        assert int(job["metadata"]["annotations"]["helm.sh/hook-weight"]) < 0
    hooks = [job["metadata"]["annotations"]["helm.sh/hook"] for job in jobs]
    assert hooks == ["pre-install,pre-upgrade", "pre-rollback"]
    assert ["--rollback" in container_of(job)["command"] for job in jobs] == [False, True]


def test_labels_reach_objects_and_pods_but_nothing_that_cannot_change():
    objects = rendered("everything")
    for (kind, name), one in objects.items():
        if name != "worker":
            assert one["metadata"]["labels"]["owner"] == "shop", (kind, name)
            spec = one.get("spec", {})
            assert "owner" not in repr((spec.get("selector"), spec.get("volumeClaimTemplates")))
    for monitor in (("ServiceMonitor", "raftkv"), ("PodMonitor", "raftkv-sidecars")):
        assert objects[monitor]["metadata"]["labels"]["release"] == "prometheus"
    pods = pods_of(objects)
    assert selected({"owner": "shop", "tier": "data"}, pods) == pods.keys() - {"worker"}


def test_placement_adds_to_the_rule_that_keeps_the_nodes_apart():
    pods = {name: pod["spec"] for name, pod in pods_of(rendered("everything")).items()}
    del pods["worker"]
    nodes = pods.pop("raftkv")
    ((own, added),) = nodes["affinity"]["podAntiAffinity"].values()
    assert added == AWAY_FROM_WEB
    selector = own["podAffinityTerm"]["labelSelector"]
    assert nodes["topologySpreadConstraints"] == [SPREAD | {"labelSelector": selector}]
    assert nodes["affinity"]["nodeAffinity"] == AFFINITY["nodeAffinity"]
    for pod in pods.values():
        assert pod["affinity"] == {"nodeAffinity": AFFINITY["nodeAffinity"]}


def test_two_subcharts_need_a_name_override_and_then_share_nothing(tmp_path):
    parent = parent_chart(tmp_path, "cache", "jobs")
    for values in ({}, {"jobs": {"nameOverride": "raftkv"}}):
        with pytest.raises(RefusedError, match="Two subcharts would make one cluster, raftkv"):
            render(values, chart=parent)
    objects = render({"jobs": {"nameOverride": "jobs"}}, chart=parent)
    pods = pods_of(objects)
    for name in ("raftkv", "raftkv-jobs"):
        assert selected(objects["Service", name]["spec"]["selector"], pods) == {name}
        policy = objects["NetworkPolicy", name]["spec"]["podSelector"]["matchLabels"]
        assert {"jobs" in one for one in selected(policy, pods)} == {"jobs" in name}


def test_a_parent_chart_can_leave_the_ids_to_the_platform(tmp_path):
    parent = parent_chart(tmp_path, "cache")
    (parent / "values.yaml").write_text(
        "cache: {podSecurityContext: {enabled: false}, tls: {enabled: false}}"
    )
    text = str(render({}, chart=parent))
    assert "runAsNonRoot" in text
    assert not any(word in text for word in ("runAsUser", "runAsGroup", "'fsGroup'"))


def test_an_alias_changes_no_name_and_no_selector(tmp_path):
    aliased = render({}, chart=parent_chart(tmp_path, "cache"))
    assert aliased.keys() == rendered("defaults").keys() - {("Deployment", "worker")}
    assert aliased["StatefulSet", "raftkv"]["spec"]["selector"]["matchLabels"] == {
        "app.kubernetes.io/name": "raftkv",
        "app.kubernetes.io/instance": "raftkv",
        "app.kubernetes.io/component": "node",
    }


def test_a_sidecar_on_another_port_does_not_replace_the_first():
    objects = render({"sidecar": {"port": 6380}}, release="jobs")
    (patch,) = load(objects["ConfigMap", "jobs-raftkv-sidecar"]["data"]["patch"])
    first, second = (
        pods_of(rendered("defaults"))["worker"]["spec"],
        patch["spec"]["template"]["spec"],
    )
    (sidecar,), (volume,) = second["initContainers"], second["volumes"]
    assert sidecar["name"] != first["initContainers"][0]["name"]
    assert sidecar["volumeMounts"][0]["name"] == volume["name"] != first["volumes"][0]["name"]
    assert not re.search("6379|7279", repr(sidecar))
    url = base64.b64decode(objects["Secret", "jobs-raftkv-url"]["data"]["REDIS_URL"])
    assert url.endswith(b"@127.0.0.1:6380")


def test_each_certificate_names_its_member_and_the_gateways_names_none(tmp_path):
    objects = rendered("everything")
    for member in config_of("everything", tmp_path).members:
        spec = objects["Certificate", member.id]["spec"]
        assert member.client.removesuffix(":7001") in spec["dnsNames"]
        assert spec["uris"] == [f"raftkv://{NAMESPACE}/{member.id}"]
        assert repr(spec["secretName"]) in repr(pods_of(objects)["raftkv"])
    assert "uris" not in objects["Certificate", "raftkv-gateway"]["spec"]


def test_two_releases_share_no_name_and_no_selector():
    ours, theirs = rendered("everything"), rendered("everything", "jobs")
    assert ours.keys() & theirs.keys() == {("Deployment", "worker")}
    pods = pods_of(theirs) | pods_of(ours)
    for (kind, name), one in ours.items():
        if kind in ("Service", "PodDisruptionBudget", "StatefulSet", "Deployment"):
            labels = one["spec"]["selector"].get("matchLabels", one["spec"]["selector"])
            assert selected(labels, pods) == {name.removesuffix("-peers")}


@pytest.mark.parametrize("name", ["gateway", "everything"])
def test_the_network_policy_admits_only_the_pods_that_need_a_port(name):
    ours = pods_of(rendered(name))
    pods, admitted = pods_of(rendered(name, "jobs")) | ours, {}
    policy, own = rendered(name)["NetworkPolicy", "raftkv"]["spec"], ours.keys() - {"worker"}
    assert selected(policy["podSelector"]["matchLabels"], pods) == own
    for rule in policy["ingress"]:
        assert rule["from"]
        for peer in (one["podSelector"] for one in rule["from"] if "podSelector" in one):
            for port in rule["ports"]:
                admitted.setdefault(port["port"], set()).update(selected(peer["matchLabels"], pods))
    assert admitted == {7101: {"raftkv"}, 7201: own, 7001: set(ours), 6379: {"worker"}}


@pytest.mark.parametrize(("pod", "user"), [("worker", "gateway"), ("raftkv-archive", "backup")])
def test_a_client_mounts_only_its_own_password_and_the_ca(pod, user):
    sources = pods_of(rendered("everything"))[pod]["spec"]["volumes"][0]["projected"]["sources"]
    keys = [item["key"] for one in sources for item in one["secret"]["items"]]
    assert keys == [f"{user}-password", "ca.crt"]


@pytest.mark.parametrize("pod", ["worker", "raftkv-gateway"])
def test_both_kinds_of_gateway_are_told_of_the_redis_of_a_move(pod):
    variables = [
        one
        for own in containers_of(pods_of(rendered("everything"))[pod])
        for one in own.get("env", [])
    ]
    assert {"name": "RAFTKV_REDIS", "value": "redis://redis.shop.svc:6379"} in variables


def test_secrets_that_are_rendered_without_a_cluster_are_immutable():
    secret, url = (rendered("defaults")["Secret", one] for one in ("raftkv", "raftkv-url"))
    assert secret["immutable"] is url["immutable"] is True
    password = base64.b64decode(secret["data"]["app-password"])
    assert base64.b64decode(url["data"]["REDIS_URL"]) == b"redis://app:%s@127.0.0.1:6379" % password


def test_with_a_given_secret_every_rendering_is_the_same():
    values = COMBINATIONS["everything"] | {"existingSecret": "mine"}
    assert len({helm("template", "raftkv", CHART, values=values) for _ in range(2)}) == 1


@pytest.mark.parametrize(("values", "reason"), [
    ({"nodes": 4}, "nodes"),
    ({"replicas": 5}, "replicas"),
    ({"podLabels": {"app.kubernetes.io/name": "x"}}, "app.kubernetes.io/name"),
    ({"affinity": {"nodeAfinity": {}}}, "nodeAfinity"),
    ({"s3": {"url": "backups/raftkv"}}, "url"),
    ({"tls": {"issuerRef": {"name": "ca"}}}, "need tls.enabled"),
    ({"restore": {"from": "s3://backups/old"}}, "needs a new s3.url"),
    ({"restore": {"from": "s3://backups/raftkv/archive"}, "s3": S3}, "needs a new s3.url"),
    ({"restore": {"at": 7}, "s3": S3}, "needs restore.from"),
])  # fmt: skip
def test_wrong_values_are_refused(values, reason):
    with pytest.raises(RefusedError, match=reason):
        helm("template", "raftkv", CHART, values=values)


def test_every_link_in_a_message_has_its_heading():
    text = "".join(path.read_text() for path in CHART.glob("templates/*"))
    links = re.findall(r"(docs/[\w/]+\.md)#([\w-]+)", text)
    assert links
    for page, anchor in links:
        assert f"# {anchor.replace('-', ' ')}\n" in (ROOT / page).read_text().lower()


def test_the_chart_has_the_version_of_the_package():
    (chart,) = load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == raftkv.__version__.removesuffix(".dev0")


def test_the_plain_manifests_and_the_rules_are_up_to_date():
    for path, text in generated().items():
        assert path.read_text() == text, "run python -m tests.tools.manifests"
