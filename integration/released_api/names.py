"""Checks that the manual still has each metric and environment variable of the previous release's manual.

This covers the names that cli.txt lacks, such as those of the clients, and metrics that appear only after an event. Tests compare
the current manual's tables with the code.
"""

import re

from baseline import ROOT, check_breaks, released_files

METRICS_PAGE = "docs/reference/metrics.md"
METRIC = re.compile(r"\bquorate_[a-z0-9_]+")
VARIABLE = re.compile(r"\bQUORATE_[A-Z0-9_]+")


def names(pages: dict[str, str]) -> set[str]:
    return {*METRIC.findall(pages[METRICS_PAGE]), *VARIABLE.findall("\n".join(pages.values()))}


def main() -> None:
    released = names({path: text for path, text in released_files().items() if path.endswith(".md")})
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    current = names({str(page.relative_to(ROOT)): page.read_text() for page in pages if page.parent.name != "decisions"})
    check_breaks("names", released - current)
    print(f"== {len(released)} metrics and variables of the previous release are checked")


if __name__ == "__main__":
    main()
