"""Makes the pictures of the live map in docs/images (`make screenshots`), from made-up meshes."""

from pathlib import Path

from tests.toolkit import made_up_mesh
from tests.toolkit.browser import browser
from tests.toolkit.lab import wait_until

FOLDER = Path(__file__).resolve().parents[1] / "docs" / "images"


def take(name: str, mesh: made_up_mesh.MadeUpMesh, *, dark: bool = False, explains: bool = False) -> None:
    """Take a picture of the map of this mesh. `explains`: with the explanation of what is denied."""
    with browser() as page, made_up_mesh.served(mesh.hosts()) as address:
        page.set_window(width=1400, height=860, dark=dark)
        page.open(address)
        wait_until(lambda: "denied" in page.text("#state") and "asking" not in page.text("#state"), what="all hosts")
        if explains:
            page.click("#panel a.card")
            page.wait_for(".sentences")
        page.screenshot(FOLDER / name)
        if errors := page.errors():
            raise SystemExit("\n".join(errors))


def main() -> None:
    """Take the pictures of docs/guides/monitoring.md."""
    take("map.png", made_up_mesh.shop())
    take("map-why.png", made_up_mesh.shop(), explains=True)
    take("map-300.png", made_up_mesh.company(300, pods=3000, connections=12_000), dark=True)


if __name__ == "__main__":
    main()
