"""The Helm chart installs and upgrades on a real API server, in a namespace with a quota and the strictest pod policy."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import pytest
import yaml

from tests.deploy.chart import CHART, DEPLOY, EXAMPLES
from tests.deploy.control_plane import Namespace, control_plane
from tests.support.programs import missing_program
from tests.support.waiting import until

pytestmark = pytest.mark.system

KEDA = (DEPLOY / "kubernetes" / "keda.yaml").read_text("utf-8")
(SCALED,) = [one["spec"]["scaleTargetRef"]["name"] for one in yaml.safe_load_all(KEDA) if one["kind"] == "ScaledObject"]
QUOTA = "requests.cpu=8,requests.memory=32Gi,limits.memory=64Gi"
# Helm 3 applies on the client, and so does Helm 4 for a release that Helm 3 has installed.
BOTH_WAYS_TO_APPLY = pytest.mark.parametrize("apply", ["--server-side=true", "--server-side=false"])


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("kubernetes")
    with control_plane(folder):
        yield folder


@pytest.fixture
def namespace(home: Path) -> Namespace:
    made = Namespace(home, f"shop-{uuid4().hex[:8]}")
    made.kubectl("create", "namespace", made.name)
    made.kubectl("label", "namespace", made.name, "pod-security.kubernetes.io/enforce=restricted")
    made.kubectl("create", "quota", "team", "--hard", QUOTA)
    until(lambda: made.list("quota")[0].get("status", {}).get("used") and made.list("serviceaccounts"), pause=0.2)
    return made


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The chart of release 0.5.0."""
    command = ["git", "archive", "c275b2a6:deploy/helm/relet"]
    archive = subprocess.run(command, cwd=DEPLOY.parent, check=False, capture_output=True)
    if archive.returncode:
        missing_program("This clone lacks the release 0.5.0. Run `git fetch --unshallow`")
    folder = tmp_path_factory.mktemp("old-chart")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
    return folder


def replicas(namespace: Namespace) -> dict[str, int]:
    return {one["metadata"]["name"]: one["spec"]["replicas"] for one in namespace.list("deployments")}


def pods(namespace: Namespace, image: str) -> Counter[str]:
    """Count the admitted pods of that image by their Deployment."""
    return Counter(
        f"relet-{one['metadata']['labels']['app.kubernetes.io/component']}"
        for one in namespace.list("pods")
        if one["spec"]["containers"][0]["image"] == image
    )


def await_rollout(namespace: Namespace, image: str) -> None:
    """Wait until each Deployment has a pod of that image. Without nodes, a rolling update gets no further."""
    until(lambda: pods(namespace, image).keys() == replicas(namespace).keys(), pause=0.2)


def autoscale(namespace: Namespace, count: int) -> None:
    """Let a HorizontalPodAutoscaler, through which KEDA works, scale the workers.

    It is then removed, so that it cannot hide a deploy that resets the number. It still owns the field.
    """
    namespace.kubectl("autoscale", "deployment", SCALED, "--min", str(count), "--max", str(count))
    until(lambda: replicas(namespace)[SCALED] == count, pause=0.2)
    namespace.kubectl("delete", "horizontalpodautoscaler", SCALED)


def worker_env(namespace: Namespace) -> list[tuple[str, object]]:
    (worker,) = [one for one in namespace.list("deployments") if one["metadata"]["name"] == "relet-worker"]
    variables = worker["spec"]["template"]["spec"]["containers"][0]["env"]
    return [(one["name"], one.get("value", one.get("valueFrom"))) for one in variables]


@BOTH_WAYS_TO_APPLY
@pytest.mark.parametrize("example", EXAMPLES)
def test_example_installs_and_upgrades_also_under_an_autoscaler(namespace: Namespace, example: str, apply: str) -> None:
    deploy = ("upgrade", "--install", "relet", CHART, apply, "-f", EXAMPLES[example])
    namespace.helm(*deploy, "--set", "image=shop:1")
    expected = {"relet-web": 1, "relet-worker": 2} | ({"relet-worker-beat": 1} if example == "celery" else {})
    until(lambda: pods(namespace, "shop:1") == Counter(expected), pause=0.2)

    namespace.helm(*deploy, "--set", "image=shop:2")
    await_rollout(namespace, "shop:2")
    assert pods(namespace, "shop:1") == Counter({"relet-web": 1, "relet-worker": 2}), "only the old Beat has gone"

    namespace.helm(*deploy, "--set", "image=shop:2,worker.replicas=null")
    assert replicas(namespace) == expected
    for image, count in (("shop:3", 6), ("shop:4", 4)):
        autoscale(namespace, count)
        namespace.helm(*deploy, "--set", f"image={image},worker.replicas=null")
        assert replicas(namespace) == expected | {SCALED: count}
        await_rollout(namespace, image)


def upgrade_with_check(namespace: Namespace, image: str, phase: str) -> int:
    """Upgrade with the chart's hook, end its pod in that phase as a node would, and return Helm's exit code."""
    with ThreadPoolExecutor() as threads:
        helm = threads.submit(
            namespace.run, "helm", "upgrade", "relet", CHART, "--set", f"image={image}", "--timeout=2m"
        )
        until(lambda: pods(namespace, image), pause=0.2)
        (pod,) = [one for one in namespace.list("pods") if one["spec"]["containers"][0]["image"] == image]
        assert pod["spec"]["containers"][0]["args"] == ["flows", "check", "--deploy"]
        status = json.dumps({"status": {"phase": phase}})
        namespace.kubectl("patch", "pod", pod["metadata"]["name"], "--subresource=status", "--patch", status)
        return helm.result().returncode


def test_failed_flow_check_stops_an_upgrade_but_no_install_or_rollback(namespace: Namespace) -> None:
    def images() -> set[str]:
        return {one["spec"]["template"]["spec"]["containers"][0]["image"] for one in namespace.list("deployments")}

    assert namespace.run("helm", "install", "relet", CHART, "--set", "image=shop:1").returncode == 0
    assert upgrade_with_check(namespace, "shop:2", "Failed") != 0
    assert images() == {"shop:1"}

    assert upgrade_with_check(namespace, "shop:3", "Succeeded") == 0
    assert images() == {"shop:3"}

    assert namespace.run("helm", "rollback", "relet", "1").returncode == 0
    assert images() == {"shop:1"}

    assert namespace.run("helm", "upgrade", "relet", CHART, "--set", "image=shop:2,flowCheck=false").returncode == 0
    assert images() == {"shop:2"}


def test_new_beat_waits_until_the_old_one_has_ended(namespace: Namespace) -> None:
    deploy = ("upgrade", "--install", "relet", CHART, "-f", EXAMPLES["celery"])
    namespace.helm(*deploy, "--set", "image=shop:1")
    await_rollout(namespace, "shop:1")
    beat = namespace.kubectl("get", "pods", "-l", "app.kubernetes.io/component=worker-beat", "-o", "name").strip()
    namespace.kubectl("patch", beat, "--patch", '{"metadata": {"finalizers": ["example.org/still-running"]}}')

    namespace.helm(*deploy, "--set", "image=shop:2")
    until(lambda: namespace.kubectl("get", beat, "-o", "jsonpath={.metadata.deletionTimestamp}"), pause=0.2)
    until(lambda: len(pods(namespace, "shop:2")) >= 2, pause=0.2)
    assert "relet-worker-beat" not in pods(namespace, "shop:2")

    namespace.kubectl("patch", beat, "--patch", '{"metadata": {"finalizers": null}}')
    await_rollout(namespace, "shop:2")


@BOTH_WAYS_TO_APPLY
def test_upgrade_and_rollback_leave_an_autoscaled_installation_alone(namespace: Namespace, apply: str) -> None:
    deploy = ("upgrade", "--install", "relet", CHART, apply, "--set", "worker.replicas=auto")
    namespace.helm(*deploy)
    autoscale(namespace, 3)
    namespace.helm(*deploy, "--set", "image=shop:2")
    autoscale(namespace, 6)
    for revision in ("2", "1"):
        namespace.helm("rollback", "relet", revision)
        assert replicas(namespace)[SCALED] == 6


@BOTH_WAYS_TO_APPLY
@pytest.mark.parametrize("reuse", ["--reuse-values", "--reset-then-reuse-values"])
def test_old_release_is_upgraded_and_handed_to_its_autoscaler(
    namespace: Namespace, old_chart: Path, apply: str, reuse: str
) -> None:
    namespace.helm(
        "install", "relet", old_chart, apply, "--set", "worker.replicas=3,worker.slots=3,workerGroups.mail.replicas=4"
    )
    before = worker_env(namespace)
    autoscale(namespace, 6)
    namespace.helm("upgrade", "relet", CHART, reuse, "--set", "image=shop:2,worker.replicas=auto")
    assert replicas(namespace) == {"relet-web": 1, "relet-worker": 6, "relet-worker-mail": 4}
    assert sorted(worker_env(namespace)) == sorted([*before, ("RELET_UP_MUST_RUN", "1")])
    assert ("RELET_SLOTS", "3") in before
    await_rollout(namespace, "shop:2")

    autoscale(namespace, 5)
    namespace.helm("upgrade", "relet", CHART, reuse, "--set", "image=shop:3")
    assert replicas(namespace)[SCALED] == 5


@BOTH_WAYS_TO_APPLY
def test_old_default_of_slots_goes_with_the_upgrade(namespace: Namespace, old_chart: Path, apply: str) -> None:
    namespace.helm("install", "relet", old_chart, apply)
    namespace.helm("upgrade", "relet", CHART, "--reuse-values")
    assert dict(worker_env(namespace))["RELET_SLOTS"] == "10"
    namespace.helm("upgrade", "relet", CHART, "--reset-then-reuse-values")
    assert "RELET_SLOTS" not in dict(worker_env(namespace))


def test_variable_that_the_old_chart_repeated_keeps_its_value(namespace: Namespace, old_chart: Path) -> None:
    own = "env[0].name=RELET_SLOTS,env[0].value=2,env[1].name=RELET_URL,env[1].value=postgresql://db/shop"
    namespace.helm("install", "relet", old_chart, "--server-side=false", "--set-string", own)
    expected = [{"name": "RELET_SLOTS", "value": "2"}, {"name": "RELET_URL", "value": "postgresql://db/shop"}]
    for _ in range(2):
        namespace.helm("upgrade", "relet", CHART, "--set-string", own)
        for deployment in namespace.list("deployments"):
            pod = deployment["spec"]["template"]["spec"]
            for container in (*pod["initContainers"], *pod["containers"]):
                assert [one for one in container["env"] if one["name"] in ("RELET_SLOTS", "RELET_URL")] == expected


def test_plain_manifests_are_handed_to_the_autoscaler_as_its_file_says(namespace: Namespace) -> None:
    manifests = (DEPLOY / "kubernetes" / "relet.yaml").read_text("utf-8")
    namespace.kubectl("apply", "--validate=strict", "-f", "-", stdin=manifests)
    await_rollout(namespace, "relet:latest")
    autoscale(namespace, 6)
    edited = manifests.replace("  replicas: 2\n", "")
    (command,) = re.findall(r"kubectl (apply .*) relet\.yaml", KEDA)
    namespace.kubectl(*shlex.split(command), "-", stdin=edited)
    namespace.kubectl("apply", "-f", "-", stdin=edited.replace("relet:latest", "shop:2"))
    assert replicas(namespace)[SCALED] == 6
    await_rollout(namespace, "shop:2")
