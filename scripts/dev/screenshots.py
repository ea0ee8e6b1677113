"""Take the pictures of the page at ``/ui/`` in README: a rotation in a cluster with 400 services, light and dark."""

from __future__ import annotations

import argparse
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from playwright.sync_api import Page, expect

from tests.testkit.processes.cluster import ROOT, Cluster, free_ports
from tests.testkit.programs.browser import running_browser

AREAS = "accounts billing cart catalog checkout delivery fraud gateway identity inventory invoices ledger orders payments pricing search"
PARTS = "api batch cache events web"
REGIONS = "ap br eu uk us"
SERVICES = [f"{area}-{part}-{region}" for area in AREAS.split() for part in PARTS.split() for region in REGIONS.split()]
WITHOUT_LIMIT = {"ca_config": {"csr_max_per_second": 0}}
WIDTH, HEIGHT = 1280, 1200
HALF = re.compile(r"[56]\d %")  # share of the services that have moved


def settings(directory: Path) -> dict[str, object]:
    """Return the settings of backups, and of HTTPS with a certificate that ends in 90 days."""
    cert, key = str(directory / "server.pem"), str(directory / "server-key.pem")
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=ca", "-days", "90"]
    subprocess.run([*command, "-out", cert, "-keyout", key], check=True, capture_output=True)
    return {"cert_file": cert, "key_file": key, "snapshot": {"dir": str(directory / "backups")}}


def take(page: Page, directory: Path) -> None:
    """Save the pictures."""
    end = page.locator("#roots").bounding_box()
    page.evaluate("document.documentElement.style.setProperty('--sans', 'Inter')")  # the same on every machine
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme="light" if scheme == "light" else "dark")
        file = directory / f"page-{scheme}.png"
        page.screenshot(path=file, clip={"x": 0, "y": 0, "width": WIDTH, "height": end["y"] if end else HEIGHT})
        subprocess.run(["pngquant", "--force", "--speed=1", f"--output={file}", "64", file], check=True)
        print(f"{file}: {file.stat().st_size // 1024} KiB")


def main() -> None:
    """Start a cluster, rotate its root, and take the pictures when half of the services have moved."""
    parser = argparse.ArgumentParser(prog="scripts/screenshots", description=__doc__)
    parser.add_argument("directory", type=Path, nargs="?", default=ROOT / "caserver" / "docs")
    directory = parser.parse_args().directory
    with (
        tempfile.TemporaryDirectory() as temporary,
        Cluster(
            Path(temporary), ("ca1", "ca2", "ca3"), connect=WITHOUT_LIMIT, settings=settings(Path(temporary))
        ) as cluster,
        running_browser() as browser,
    ):
        for node, port in zip(cluster, free_ports(3), strict=True):
            node.extra = [f"-https-port={port}"]
        first = cluster.start_ready().nodes[0]
        with ThreadPoolExecutor(4) as threads:
            for reply in threads.map(first.get, [f"/v1/agent/connect/ca/leaf/{name}" for name in SERVICES]):
                reply.json()
        page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, timezone_id="UTC")
        page.goto(f"{first.url}/ui/")
        first.put("/v1/connect/ca/rotate").json()
        moving = set(SERVICES)
        while len(moving) > len(SERVICES) / 2:  # a service moves when it reads a leaf with a cross-signed certificate
            leaves = {name: first.get(f"/v1/agent/connect/ca/leaf/{name}").json()["CertPEM"] for name in moving}
            moving = {name for name, chain in leaves.items() if chain.count("BEGIN") == 1}
        expect(page.locator("#rotation .key")).to_have_text(HALF, timeout=60_000)
        take(page, directory)


if __name__ == "__main__":
    main()
