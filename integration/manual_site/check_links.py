"""Checks that every link, image and anchor in the built site resolves within the site.

The pages below `api` are only link targets, because rustdoc checks their links. Links to other hosts are not followed.
"""

import os
import sys
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The links and anchors of an HTML file."""

    def __init__(self) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.anchors: set[str] = set()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


@cache
def parse(file: Path) -> Page:
    page = Page()
    page.feed(file.read_text(encoding="utf-8"))
    return page


def problem(site: Path, file: Path, link: str) -> str | None:
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return None
    target = Path(os.path.normpath(file.parent / unquote(url.path))) if url.path else file
    if not target.is_relative_to(site) or not target.is_file():
        return "is not in the site"
    if url.fragment and unquote(url.fragment) not in parse(target).anchors:
        return "names an anchor that does not exist"
    return None


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    pages = sorted(file for file in site.rglob("*.html") if not file.is_relative_to(site / "api"))
    if not pages:
        sys.exit(f"{site} has no pages")
    links = [(file, link) for file in pages for link in sorted(parse(file).links)]
    broken = [f"{file.relative_to(site)}: {link} {reason}" for file, link in links if (reason := problem(site, file, link))]
    if broken:
        sys.exit("\n".join(broken))
    print(f"checked {len(links)} links in {len(pages)} pages; open {site}/index.html")


if __name__ == "__main__":
    main()
