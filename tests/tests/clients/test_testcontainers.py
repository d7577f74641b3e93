"""Scenarios with Testcontainers for Python. Its reaper, Ryuk, is a public image and is therefore disabled."""

import json
import os
from pathlib import Path
from urllib.request import urlopen

import pytest
from docker.errors import APIError
from testcontainers.compose import DockerCompose
from testcontainers.core.container import DockerContainer
from testcontainers.core.image import DockerImage
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import (
    ExecWaitStrategy,
    HealthcheckWaitStrategy,
    HttpWaitStrategy,
    LogMessageWaitStrategy,
)
from testcontainers.core.waiting_utils import WaitStrategy

assert os.environ.get("DOCKER_HOST"), "DOCKER_HOST must name the test host's socket"

IMAGE = "busybox:1"
SERVE = "echo hello >/tmp/index.html; httpd -p 80 -h /tmp; echo ready"
WEB = ["sh", "-c", f"trap exit TERM; {SERVE}; sleep 1000 & wait"]
PROBE = ["wget", "-qO-", "127.0.0.1"]


def web() -> DockerContainer:
    """Returns a container that serves `hello` on port 80."""
    container = DockerContainer(IMAGE, ports=[80]).with_command(WEB)
    return container.waiting_for(LogMessageWaitStrategy("ready"))


def page(host: str | None, port: int | None) -> bytes:
    with urlopen(f"http://{host}:{port}/", timeout=10) as response:
        return bytes(response.read())


@pytest.mark.parametrize(
    "strategy",
    [
        LogMessageWaitStrategy("ready"),
        HttpWaitStrategy(80),
        ExecWaitStrategy(PROBE),
        HealthcheckWaitStrategy(),
    ],
    ids=lambda strategy: type(strategy).__name__,
)
def test_published_port_responds_after_the_wait(strategy: WaitStrategy) -> None:
    check = {"test": ["CMD", *PROBE], "interval": 200_000_000, "retries": 50}
    with web().with_kwargs(healthcheck=check).waiting_for(strategy) as container:
        assert page(container.get_container_host_ip(), container.get_exposed_port(80)) == b"hello\n"


def test_exit_code_and_both_logs() -> None:
    command = ["sh", "-c", "echo $A; echo err >&2; exit 3"]
    with DockerContainer(IMAGE, env={"A": "out"}).with_command(command) as container:
        assert container.wait() == 3
        assert container.get_logs() == (b"out\n", b"err\n")


def test_files_are_copied_and_mounted(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("bound")
    container = web().with_volume_mapping(tmp_path, "/bound").with_copy_into_container(b"early ", "/a/early")
    with container:
        container.copy_into_container(b"late ", "/late")
        result = container.exec("cat /a/early /late /bound/file")
        assert (result.exit_code, result.output) == (0, b"early late bound")
        container.copy_from_container("/tmp/index.html", tmp_path / "copy")
    assert (tmp_path / "copy").read_text() == "hello\n"


def test_containers_share_a_network() -> None:
    with (
        Network() as network,
        web().with_network(network).with_network_aliases("server"),
        web().with_network(network) as client,
    ):
        assert client.exec("wget -qO- server").output == b"hello\n"
        with pytest.raises(APIError, match=f"network.*{network.name}.*already exists"):
            network.create()


def test_container_reaches_a_published_port_at_its_gateway() -> None:
    """Testcontainers does this when it runs in a container itself, which it detects by /.dockerenv."""
    with web() as server, web() as job:
        assert job.exec("test -e /.dockerenv").exit_code == 0
        gateway = job.get_docker_client().gateway_ip(server.get_container_id())
        assert job.exec(f"wget -qO- {gateway}:{server.get_exposed_port(80)}").output == b"hello\n"


def test_image_is_built_and_run(tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nARG WORD\nRUN echo $WORD >/word\nCMD cat /word\n")
    with (
        DockerImage(tmp_path, buildargs={"WORD": "built"}) as image,
        DockerContainer(str(image)) as container,
    ):
        assert container.wait() == 0
        assert container.get_logs() == (b"built\n", b"")


def test_compose_project(tmp_path: Path) -> None:
    check = {"test": ["CMD", *PROBE], "interval": "200ms", "retries": 50}
    services = {"web": {"image": IMAGE, "command": WEB, "ports": ["80"], "healthcheck": check}}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    with DockerCompose(tmp_path) as project:
        assert page(*project.get_service_host_and_port("web", 80)) == b"hello\n"
        assert project.exec_in_container(PROBE, "web") == ("hello\n", "", 0)
