"""The status page in headless Chromium, with real servers."""

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from tests.harness.monitored_nodes import MonitoredNode, cluster_node, monitored_cluster
from tools.connection import Connection

browsers = pytest.importorskip("playwright.sync_api", reason="`make test` installs playwright")
expect = browsers.expect
expect.set_options(timeout=40_000)
pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(not shutil.which("chromium"), reason="chromium is not installed"),
]

MARKUP = "<img/src=x/onerror=alert(1)>" + "w" * 36


@pytest.fixture
def page() -> Iterator[browsers.Page]:
    """A page on a phone, which must load nothing from other hosts and violate no policy."""
    messages: list[str] = []
    urls: list[str] = []
    with browsers.sync_playwright() as playwright:
        program = shutil.which("chromium")
        with closing(
            playwright.chromium.launch(executable_path=program, args=["--disable-gpu"])
        ) as browser:
            page = browser.new_page(viewport={"width": 360, "height": 740})
            page.on("pageerror", lambda error: messages.append(str(error)))
            page.on("console", lambda message: messages.append(message.text))
            page.on("request", lambda request: urls.append(request.url))
            yield page
    assert [message for message in messages if "net::ERR_" not in message] == []
    assert all(url.startswith("http://127.0.0.1:") for url in urls)


def fits_the_screen(page: browsers.Page) -> bool:
    return page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_page_of_a_single_server(page: browsers.Page, tmp_path: Path) -> None:
    options = ["--slowlog-log-slower-than", "0", "--rename-command", "SET", "secret-name"]
    with closing(MonitoredNode(tmp_path, *options)) as node:
        with Connection(node.address) as client:
            client.call("CLIENT", "SETNAME", MARKUP)
            client.call("secret-name", "secret-key", "secret-value")
        page.goto(f"http://{node.http}/")
        expect(page.locator("#slow")).to_contain_text(MARKUP)
        expect(page.locator("#commands").get_by_text("SET", exact=True)).to_be_visible()
        assert page.locator("main img").count() == 0
        assert "secret" not in node.get("/status")
        assert fits_the_screen(page)
        expect(page.locator("#nodes")).to_be_hidden()
        page.emulate_media(color_scheme="dark")
        expect(page.locator("body")).to_have_css("background-color", "rgb(16, 20, 27)")

        node.close()
        expect(page.locator("#state h2")).to_have_text("This node does not answer")
        expect(page.locator("main")).to_have_class("outdated")
        node.start("--cluster-enabled", "yes", "--dir", str(tmp_path / "empty"))
        expect(page.locator("#state h2")).to_have_text("Waiting for a cluster")
        expect(page.locator("main")).to_have_class("")


def test_page_follows_a_cluster_through_a_move_and_failures(
    page: browsers.Page, tmp_path: Path
) -> None:
    state = page.locator("#state h2")
    options = ["--rebalance-settle", "0", "--transfer-throughput-mb", "1"]
    options += ["--memtable-size-mb", "32"]
    with monitored_cluster(tmp_path, *options) as (first, second, third):
        assert json.loads(first.get("/status"))["ports"]["gossip"] == first.gossip_port
        page.goto(f"http://{first.http}/")
        expect(state).to_have_text("Healthy")
        expect(page.locator(".cells .good")).to_have_count(128)
        page.locator(".cells .cell").first.click()
        expect(page.locator("#partitions")).to_contain_text("In sync: node1, node2, node3.")

        for number in range(200):
            first.call("SET", number, Random(number).randbytes(100_000))
        seeds = ["--seeds", f"127.0.0.1:{first.gossip_port}"]
        with closing(cluster_node(tmp_path, "node4", *options, *seeds)):
            expect(state).to_contain_text("Moving")
            expect(page.locator("#moves")).to_contain_text("node4")
            expect(page.locator("#events")).to_contain_text("node4")
            assert fits_the_screen(page)

            third.close()
            expect(state).to_have_text("1 of 4 nodes is down")
            expect(page.locator("#nodes tr", has_text="node3")).to_contain_text("dead")
            expect(page.locator(".legend")).to_contain_text("with a copy missing")
        second.close()
        expect(state).to_have_text("Keys are unavailable")
        expect(page.locator(".leaders")).to_contain_text("No leader")
