"""The wheel and the deployment files, without Docker, Kubernetes or a running systemd."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from compat_tests.ports import free_port
from meridian_resp.config.loading import load
from meridian_resp.config.settings import Settings
from tests.harness.server_process import running
from tests.tidy.sources import PACKAGES, ROOT

yaml = pytest.importorskip("yaml", reason="`make test` installs the extra 'deployment'")
pytestmark = [pytest.mark.process, pytest.mark.slow]

DEPLOY = ROOT / "tools/deploy"
PROGRAMS = Path(sys.executable).parent


def run(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def image_arguments(instruction: str) -> list[str]:
    [array] = re.findall(rf"{instruction} (\[.*\])", (DEPLOY / "Dockerfile").read_text())
    return json.loads(array)[1:]


def container_settings(arguments: list[str], configuration: str, directory: Path) -> Settings:
    (directory / "meridian.toml").write_text(configuration)
    given = [word.replace("/etc/meridian", str(directory)) for word in arguments]
    settings = load([*image_arguments("ENTRYPOINT"), *given])
    assert settings.cluster_enabled and settings.requirepass and settings.cluster_secret
    assert not settings.start_warnings
    return settings


def test_wheel_has_the_programs_and_all_data_files(tmp_path: Path) -> None:
    source, installed = tmp_path / "source", tmp_path / "installed"
    source.mkdir()
    for name in re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE):
        if name in PACKAGES:
            ignored = shutil.ignore_patterns("__pycache__", "deploy", ".*")
            shutil.copytree(ROOT / name, source / name, ignore=ignored)
        else:
            shutil.copy(ROOT / name, source)
    files = [path.relative_to(source) for path in source.glob("*/**/*.*")]
    offline = ["--no-index", "--no-deps", "--no-build-isolation", "--no-compile"]
    run(sys.executable, "-m", "pip", "install", *offline, "--target", installed, source)
    assert [file for file in files if not (installed / file).exists()] == []
    # -S ignores the editable installation of the repository.
    path = f"{installed}:{sysconfig.get_path('purelib')}"
    for program in ("meridian", "meridian-ctl", "meridian-bench"):
        printed = run(sys.executable, "-S", installed / "bin" / program, "--help", PYTHONPATH=path)
        assert printed.startswith(f"usage: {program} ")


@pytest.mark.parametrize(("is_cluster", "code"), [("no", 0), ("yes", 1)])
def test_health_check_of_the_image_fails_while_a_node_waits_for_its_cluster(
    tmp_path: Path, is_cluster: str, code: int
) -> None:
    http_port = str(free_port())
    local = {"0.0.0.0": "127.0.0.1", "/data": str(tmp_path)}
    options = [local.get(word, word) for word in image_arguments("ENTRYPOINT")]
    options += ["--http-port", http_port, "--gossip-port", str(free_port())]
    check = [word.replace("7402", http_port) for word in image_arguments("CMD")]
    with running(tmp_path, *options, "--cluster-enabled", is_cluster):
        done = subprocess.run([sys.executable, *check], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (code, b"")


def test_compose_file_is_valid_and_its_services_are_the_seeds(tmp_path: Path) -> None:
    file = DEPLOY / "compose.yaml"
    run(PROGRAMS / "check-jsonschema", "--builtin-schema", "vendor.compose-spec", file)
    compose = yaml.safe_load(file.read_text())
    for service in compose["services"].values():
        content = compose["configs"]["meridian"]["content"]
        settings = container_settings(service["command"], content, tmp_path)
        assert list(settings.seeds) == list(compose["services"])
        assert (DEPLOY / service["build"]["context"] / service["build"]["dockerfile"]).exists()


def test_kubernetes_file_is_valid_and_its_pods_are_the_seeds(tmp_path: Path) -> None:
    file = DEPLOY / "kubernetes.yaml"
    run(PROGRAMS / "kubernetes-validate", "--strict", file)
    *_, stateful_set = yaml.safe_load_all(file.read_text())
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    [container] = spec["template"]["spec"]["containers"]
    arguments = " ".join(container["args"])
    for variable in container["env"]:
        arguments = arguments.replace(f"$({variable['name']})", "10.0.0.1")
    assert "$" not in arguments
    secret = "requirepass = 'a'\ncluster_secret = 'a long random text'"
    settings = container_settings(arguments.split(), secret, tmp_path)
    assert list(settings.seeds) == [f"{name}-{pod}.{spec['serviceName']}" for pod in range(3)]
    ports = {port["containerPort"] for port in container["ports"]}
    assert ports == {settings.gossip_port, settings.port, settings.http_port}


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "meridian.service"
    unit.write_text((DEPLOY / unit.name).read_text().replace("/opt/meridian/bin", str(PROGRAMS)))
    assert unit.name not in run("systemd-analyze", "verify", unit)
