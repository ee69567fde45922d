"""A real Kubernetes control plane on loopback. It has no nodes, so its pods are admitted but never run."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.failover.patroni import free_ports
from tests.support.programs import require_etcd, require_program
from tests.support.waiting import until

CONTROLLERS = "deployment,replicaset,job,resourcequota,serviceaccount,horizontalpodautoscaling"


@dataclass(frozen=True)
class Namespace:
    """Runs Helm and kubectl in one namespace, without the developer's own configuration."""

    home: Path
    name: str

    def run(self, program: str, *arguments: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [require_program(program), "--namespace", self.name, *arguments]
        env = {"HOME": str(self.home), "KUBECONFIG": str(self.home / "kubeconfig"), "PATH": os.environ["PATH"]}
        return subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, check=False)

    def helm(self, *arguments: str | Path) -> None:
        """Run a command without the chart's hook, whose pod could never end without a node."""
        result = self.run("helm", *arguments, "--no-hooks")
        assert result.returncode == 0, result.stderr

    def kubectl(self, *arguments: str | Path, stdin: str = "") -> str:
        result = self.run("kubectl", *arguments, stdin=stdin)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def list(self, kind: str) -> list[dict[str, Any]]:
        return json.loads(self.kubectl("get", kind, "--output", "json"))["items"]


@contextmanager
def control_plane(home: Path) -> Generator[None]:
    """Run etcd, the API server and the controllers, which keep their files and logs in `home`."""
    client_port, peer_port, api_port = free_ports(3)
    etcd_url, peer_url = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    _write_credentials(home, api_port)
    with ExitStack() as processes:

        def start(program: str, *flags: str) -> None:
            log = processes.enter_context((home / f"{Path(program).name}.log").open("wb"))
            process = subprocess.Popen([program, *flags], cwd=home, env={}, stdout=log, stderr=log)
            processes.callback(process.wait)
            processes.callback(process.kill)

        start(
            require_etcd(),
            f"--listen-client-urls={etcd_url}",
            f"--advertise-client-urls={etcd_url}",
            f"--listen-peer-urls={peer_url}",
        )
        start(
            require_program("kube-apiserver"),
            f"--etcd-servers={etcd_url}",
            f"--secure-port={api_port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--service-account-issuer=https://127.0.0.1",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.0.0.0/24",
        )
        default = Namespace(home, "default")
        until(lambda: default.run("kubectl", "get", "--raw", "/readyz").returncode == 0, seconds=180, pause=1)
        start(
            require_program("kube-controller-manager"),
            "--kubeconfig=kubeconfig",
            "--secure-port=0",
            "--leader-elect=false",
            f"--controllers={CONTROLLERS}",
            "--horizontal-pod-autoscaler-sync-period=1s",
        )
        yield


def _write_credentials(home: Path, api_port: int) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    (home / "accounts.key").write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    )
    token = secrets.token_hex()
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n", "utf-8")
    cluster = {"server": f"https://127.0.0.1:{api_port}", "certificate-authority": str(home / "apiserver.crt")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (home / "kubeconfig").touch(0o600)
    (home / "kubeconfig").write_text(json.dumps(config), "utf-8")
