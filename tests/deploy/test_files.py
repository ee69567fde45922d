"""The files in `deploy/` agree with the program: commands, settings, paths, ports, and the time to drain."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from relet.cli.processes.up_status import MUST_RUN_VARIABLE
from relet.clock import SECOND
from relet.formats.duration import to_us
from relet.settings import Settings
from relet.settings.table import TABLE
from relet.supervise.config import programs
from relet.supervise.control import Stop
from tests.deploy.chart import DEPLOY, EXAMPLES, deployment_specs, rendered
from tests.docs.pages import ROOT, blocks_of
from tests.docs.test_commands import flaw
from tests.support.up import Up

DOCKERFILE = (DEPLOY / "docker" / "Dockerfile").read_text("utf-8")
APP = DEPLOY / "docker" / "app"
SETTINGS = {name for setting in TABLE for name in setting.env}
PORT = 8700


def compose(name: str) -> dict[str, Any]:
    return yaml.safe_load((DEPLOY / "docker" / name).read_text("utf-8"))


def services() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the Compose services that run Relet's image."""
    for file in sorted(path.name for path in (DEPLOY / "docker").glob("compose*.yaml")):
        for name, service in compose(file)["services"].items():
            if service["image"] in ("relet", "relet-cluster"):
                yield f"{file} {name}", service


def resources() -> list[dict[str, Any]]:
    return list(yaml.safe_load_all((DEPLOY / "kubernetes" / "relet.yaml").read_text("utf-8")))


def pods() -> dict[str, dict[str, Any]]:
    return {
        one["metadata"]["name"]: one["spec"]["template"]["spec"] for one in resources() if one["kind"] == "Deployment"
    }


def grace_us(file: str, service: str) -> int:
    return to_us(compose(file)["services"][service]["stop_grace_period"], name=service)


def found(value: Any, key: str) -> Iterator[Any]:
    """Yield every value under this key, at any depth."""
    if isinstance(value, dict):
        for name, inner in value.items():  # pyright: ignore[reportUnknownVariableType]
            if name == key:
                yield inner
            yield from found(inner, key)
    elif isinstance(value, list):
        for inner in value:  # pyright: ignore[reportUnknownVariableType]
            yield from found(inner, key)


def commands() -> Iterator[tuple[str, str]]:
    """Yield each `relet` command that these files run, with its location."""
    for words in re.findall(r"^\s*(?:HEALTHCHECK .*\\\n\s*)?CMD (\[.*\])$", DOCKERFILE, re.MULTILINE):
        line = shlex.join(yaml.safe_load(words))
        yield "Dockerfile", line if line.startswith("relet") else f"relet {line}"
    for place, service in services():
        if "command" in service:
            yield place, shlex.join(["relet", *service["command"]])
    for name, pod in pods().items():
        for words in (
            *found(pod, "args"),
            *(command[1:] for command in found(pod, "command") if command[0] == "relet"),
        ):
            yield f"Kubernetes {name}", shlex.join(["relet", *words])


@pytest.mark.parametrize(("place", "command"), list(commands()))
def test_every_relet_command_in_the_deployment_files_is_accepted_by_the_cli_parser(place: str, command: str) -> None:
    assert flaw(command) is None, flaw(command)


def test_relet_commands_are_found_in_the_docker_and_kubernetes_files() -> None:
    looked_at = {place for place, _ in commands()}
    assert looked_at >= {"Dockerfile", "Kubernetes relet-worker", "compose.postgresql.yaml worker"}
    assert len(list(commands())) >= 12


def test_every_relet_environment_variable_in_the_deployment_files_is_a_real_setting() -> None:
    named = set(re.findall(r"\bRELET_[A-Z_]+", DOCKERFILE + str(resources()) + str(list(services()))))
    named.remove(MUST_RUN_VARIABLE)
    assert named >= {"RELET_URL", "RELET_GRACE", "RELET_LOCK_DIR"}
    assert named <= SETTINGS


def test_sample_deployment_defines_two_workers_a_web_server_and_a_backup_program() -> None:
    assert [program.name for program in programs(APP)] == ["primary", "backup", "web", "copies"]
    web = next(program for program in programs(APP) if program.name == "web")
    assert web.listens == ("0.0.0.0", PORT)


def test_containers_get_more_time_to_stop_than_the_worker_needs_for_a_graceful_shutdown() -> None:
    needed_us = max(program.kill_timeout_us for program in programs(APP) if program.name == "primary")
    assert grace_us("compose.yaml", "relet") > needed_us
    assert grace_us("compose.postgresql.yaml", "worker") > Settings.load(env={}).grace_us
    assert pods()["relet-worker"]["terminationGracePeriodSeconds"] * SECOND > needed_us


def test_container_health_probes_use_routes_that_the_web_server_serves() -> None:
    from relet.web.probes import Probes

    answered = {route.path for route in Probes(None).routes()}  # pyright: ignore[reportArgumentType]  nobody is asked
    web = pods()["relet-web"]["containers"][0]
    assert {probe["path"] for probe in found(web, "httpGet")} == answered
    assert [port["containerPort"] for port in web["ports"]] == [PORT]
    assert f"EXPOSE {PORT}" in DOCKERFILE
    check = compose("compose.postgresql.yaml")["services"]["web"]["healthcheck"]["test"][-1]
    assert any(f"http://127.0.0.1:{PORT}{path}'" in check for path in answered)


@pytest.mark.slow
def test_worker_pod_is_alive_while_its_program_crashes_but_not_once_it_is_stopped(tmp_path: Path) -> None:
    container = pods()["relet-worker"]["containers"][0]
    probe = container["livenessProbe"]["exec"]["command"]
    variables = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    env = {**os.environ, **variables, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"}
    with Up(tmp_path, {"primary": {"command": "false"}}) as up:
        command = [word.replace("/run/relet/up", str(up.place.folder)) for word in probe]

        def is_alive() -> bool:
            return subprocess.run(command, env=env, capture_output=True, check=False).returncode == 0

        up.until("primary", "waiting", "errored")
        assert is_alive()
        up.ask(Stop(("primary",)))
        assert not is_alive()
    assert not is_alive()


def test_containers_run_as_non_root_with_read_only_file_system() -> None:
    user = int(re.findall(r"^USER (\d+)$", DOCKERFILE, re.MULTILINE)[-1])
    assert user
    for pod in pods().values():
        assert pod["securityContext"]["runAsUser"] == user
        for container in (*pod["initContainers"], *pod["containers"]):
            assert container["securityContext"]["readOnlyRootFilesystem"]
    assert all(service["read_only"] for _, service in services())


def test_lock_files_outlast_a_restart_and_a_supervisors_state_does_not() -> None:
    workers = [service for _, service in services() if service.get("command", ["up"])[0] in ("up", "worker")]
    assert len(workers) >= 6
    for service in workers:
        volumes = [volume.removesuffix(":ro").rpartition(":")[2] for volume in service["volumes"]]
        locks = service["environment"]["RELET_LOCK_DIR"]
        assert locks in volumes
        assert re.search(f"install -d -o relet .* {locks}", DOCKERFILE), "a new volume gets its owner from the image"
        assert not any(Path("/run/relet/up").is_relative_to(volume) for volume in volumes)
    assert "/run/relet" in found(pods()["relet-worker"]["containers"], "mountPath")


def test_pod_disruption_budget_keeps_some_workers_running() -> None:
    [budget] = [one for one in resources() if one["kind"] == "PodDisruptionBudget"]
    [workers] = [
        one for one in resources() if one["metadata"]["name"] == "relet-worker" and one["kind"] == "Deployment"
    ]
    assert budget["spec"]["selector"] == workers["spec"]["selector"]
    assert budget["spec"]["maxUnavailable"] < workers["spec"]["replicas"]


def test_compose_health_check_connects_to_the_database_over_tcp_as_the_workers_do() -> None:
    """While the image initializes a new database, its server answers only on the Unix socket."""
    services = compose("compose.postgresql.yaml")["services"]
    assert "--host=127.0.0.1" in services["db"]["healthcheck"]["test"]
    assert services["migrate"]["restart"].startswith("on-failure")


def test_every_deployed_dashboard_lets_the_user_set_the_trusted_proxy_addresses() -> None:
    served = [service for place, service in services() if place.endswith(("relet", "web"))]
    assert len(served) == 3
    assert all("FORWARDED_ALLOW_IPS" in service["environment"] for service in served)
    web = pods()["relet-web"]["containers"][0]
    assert "FORWARDED_ALLOW_IPS" in {one["name"] for one in web["env"]}


@pytest.mark.system
def test_plain_kubernetes_manifests_match_the_rendered_helm_chart() -> None:
    assert sorted(map(str, rendered("--no-hooks"))) == sorted(map(str, resources()))
    job = yaml.safe_load((DEPLOY / "kubernetes" / "flow-check.yaml").read_text("utf-8"))
    assert rendered("--show-only", "templates/flow-check.yaml") == [job]


@pytest.mark.system
def test_helm_chart_accepts_image_pull_secrets_environment_variables_and_annotations(tmp_path: Path) -> None:
    values: dict[str, Any] = {
        "imagePullSecrets": [{"name": "registry"}],
        "env": [{"name": "RELET_LEASE", "value": "30s"}],
        "envFrom": [{"secretRef": {"name": "shop"}}],
        "web": {
            "podAnnotations": {"a": "pod"},
            "serviceAnnotations": {"a": "service"},
            "forwardedAllowIps": "10.0.0.0/8",
        },
        "worker": {"podAnnotations": {"a": "worker"}},
    }
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values), "utf-8")
    made = {(one["kind"], one["metadata"]["name"]): one for one in rendered("-f", tmp_path / "values.yaml")}
    templates = [one["spec"]["template"] for (kind, _), one in made.items() if kind == "Deployment"]
    assert [one["metadata"]["annotations"]["a"] for one in templates] == ["pod", "worker"]
    assert made["Service", "relet-web"]["metadata"]["annotations"] == {"a": "service"}
    for pod in (one["spec"] for one in templates):
        assert pod["imagePullSecrets"] == [{"name": "registry"}]
        for container in (*pod["initContainers"], *pod["containers"]):
            assert values["env"][0] in container["env"]
            assert {"name": "FORWARDED_ALLOW_IPS", "value": "10.0.0.0/8"} in container["env"]
            assert container["envFrom"] == values["envFrom"]


def test_docs_link_to_tested_patroni_configuration() -> None:
    page = DEPLOY / "patroni" / "README.md"
    assert "](patroni.yml)" in page.read_text("utf-8")


@pytest.mark.system
def test_documented_helm_values_route_the_ingress_and_service_monitor_to_the_web_server(tmp_path: Path) -> None:
    (values,) = [one for one in blocks_of(ROOT / "docs/reference/helm.md") if "serviceMonitor:" in one.text]
    (tmp_path / "values.yaml").write_text(values.text, "utf-8")
    made = {
        one["kind"]: one for one in rendered("-f", tmp_path / "values.yaml") if one["metadata"]["name"] == "relet-web"
    }
    (port,) = made["Service"]["spec"]["ports"]
    (route,) = made["Ingress"]["spec"]["rules"][0]["http"]["paths"]
    assert (route["path"], route["backend"]["service"]) == (
        "/relet",
        {"name": "relet-web", "port": {"name": port["name"]}},
    )
    assert made["Ingress"]["spec"]["tls"] == [{"hosts": ["tools.example"], "secretName": "tools-tls"}]
    monitor = made["ServiceMonitor"]["spec"]
    assert monitor["selector"]["matchLabels"] == made["Service"]["metadata"]["labels"]
    assert monitor["endpoints"][0]["port"] == port["name"]
    assert monitor["endpoints"][0]["authorization"]["credentials"] == {"name": "relet-metrics", "key": "token"}


def deployments(values: str, folder: Path) -> dict[str, dict[str, Any]]:
    """Render the chart with these values, and return the spec of each Deployment."""
    (folder / "values.yaml").write_text(values, "utf-8")
    return deployment_specs(rendered("-f", folder / "values.yaml"))


@pytest.mark.system
def test_documented_helm_values_turn_on_single_sign_on(tmp_path: Path) -> None:
    (values,) = [one.text for one in blocks_of(ROOT / "docs/reference/helm.md") if "sso:" in one.text]
    command = " ".join(deployments(values, tmp_path)["relet-web"]["template"]["spec"]["containers"][0]["args"])
    assert "--root-path /relet --sso-proxy 10.8.0.0/28" in command
    assert command.endswith("--sso-role *=viewer --sso-role ops=operator")


@pytest.mark.system
def test_documented_helm_values_add_pod_settings_volumes_and_a_group_of_workers(tmp_path: Path) -> None:
    (values,) = [one.text for one in blocks_of(ROOT / "docs/reference/helm.md") if "workerGroups:" in one.text]
    made = deployments(values, tmp_path)
    assert len({str(one["selector"]) for one in made.values()}) == 3
    for name, one in made.items():
        pod = one["template"]["spec"]
        assert one["selector"]["matchLabels"] == one["template"]["metadata"]["labels"]
        assert pod["serviceAccountName"] == "shop"
        assert ("nodeSelector" in pod) == ("tolerations" in pod) == (name == "relet-worker-video")
        for volumes in (pod["volumes"], *found(pod, "volumeMounts")):
            assert [volume["name"] for volume in volumes] == ["tmp", "run", "media"]
    (video,) = made["relet-worker-video"]["template"]["spec"]["containers"]
    assert video["args"][:3] == ["up", "--only", "video"]
    assert {"name": "RELET_SLOTS", "value": "2"} in video["env"]
    assert video["resources"] == {"limits": {"memory": "8Gi"}, "requests": {"cpu": "100m", "memory": "256Mi"}}


@pytest.mark.system
def test_pod_settings_are_merged_with_those_of_the_chart(tmp_path: Path) -> None:
    values = """
    podSpec: {automountServiceAccountToken: true, initContainers: [{name: sidecar}], securityContext: {fsGroup: 1000680000}}
    workerGroups:
      idle: {replicas: 0, podSpec: {automountServiceAccountToken: false, volumes: [{name: own}]}}
    """
    made = deployments(values, tmp_path)
    idle, worker = (made[name]["template"]["spec"] for name in ("relet-worker-idle", "relet-worker"))
    assert (made["relet-worker-idle"]["replicas"], made["relet-worker"]["replicas"]) == (0, 2)
    assert (idle["automountServiceAccountToken"], worker["automountServiceAccountToken"]) == (False, True)
    assert (idle["securityContext"]["fsGroup"], idle["securityContext"]["runAsNonRoot"]) == (1000680000, True)
    assert [one["name"] for one in idle["initContainers"]] == ["sidecar", "migrate"]
    assert [one["name"] for one in idle["volumes"]] == ["tmp", "run", "own"]


@pytest.mark.system
@pytest.mark.parametrize(
    "values", ["secretKey: uri", "env: [{name: RELET_URL, valueFrom: {secretKeyRef: {name: relet, key: uri}}}]"]
)
def test_store_url_can_come_from_another_key_of_the_secret(tmp_path: Path, values: str) -> None:
    for env in found(deployments(values, tmp_path), "env"):
        (url,) = [one for one in env if one["name"] == "RELET_URL"]
        assert url["valueFrom"] == {"secretKeyRef": {"name": "relet", "key": "uri"}}


@pytest.mark.system
def test_group_inherits_probes_only_with_the_command_that_they_fit(tmp_path: Path) -> None:
    values = """
    worker: {command: [celery, worker], startupProbe: {exec: {command: [ping]}}}
    workerGroups:
      same: {replicas: null}
      own: {command: [other], livenessProbe: {exec: {command: [check]}}}
      native: {program: mail, readinessProbe: {exec: {command: [check]}}}
    """
    made = deployments(values, tmp_path)
    same, own, native = (
        made[f"relet-worker-{name}"]["template"]["spec"]["containers"][0] for name in ("same", "own", "native")
    )
    assert list(found(same, "command")) == [["celery", "worker"], ["ping"]]
    assert list(found(own, "command")) == [["other"], ["check"]]
    assert native["args"][:3] == ["up", "--only", "mail"]
    assert [command[0] for command in found(native, "command")] == ["relet", "relet", "check", "relet"]
    assert "replicas" not in made["relet-worker-same"]


@pytest.mark.system
@pytest.mark.parametrize(
    ("group", "is_singleton"),
    [
        ("{command: [celery, -A, proj, beat]}", True),
        ("{command: [sh, -c, 'exec python -m celery -A proj worker -B']}", True),
        ("{command: [./clock.sh], singleton: true}", True),
        ("{command: [celery, -A, proj, worker, --without-heartbeat]}", False),
        ("{command: [celery, -A, proj, worker, -Q, beat], singleton: false}", False),
    ],
)
def test_beat_gets_one_pod_that_is_stopped_before_the_next(tmp_path: Path, group: str, is_singleton: bool) -> None:
    spec = deployments(f"workerGroups: {{clock: {group}}}", tmp_path)["relet-worker-clock"]
    assert (spec["replicas"], spec["strategy"].get("type")) == ((1, "Recreate") if is_singleton else (2, None))


@pytest.mark.system
@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("workerGroups.Mail.slots=1", "Mail"),
        ("workerGroups.mail.slot=1", "slot"),
        ("worker.replicas=many", "replicas"),
        ("podSpec.containers[0].name=a", "cannot replace the containers"),
        ("workerGroups.beat.replicas=2", "Two pods of worker-beat"),
        ("workerGroups.beat.replicas=null", "Two pods of worker-beat"),
        ("worker.command={celery,worker,--beat}", "Two pods of worker "),
        ("worker.command={celery,worker,--beat},worker.replicas=1,workerGroups.mail.replicas=1", "a second copy"),
    ],
)
def test_helm_chart_refuses_values_that_cannot_work(value: str, cause: str) -> None:
    with pytest.raises(subprocess.CalledProcessError) as refusal:
        rendered("-f", EXAMPLES["celery"], "--set", value)
    assert cause in refusal.value.stderr
