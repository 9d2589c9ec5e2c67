"""An mdBook preprocessor that makes the manual's links work in the site.

mdBook serves only `docs`, but the pages also link to other files of the repository. Each such file or directory becomes a page below
`repository/`, and its links are followed in turn. A page of the manual that the summary does not list is an error. The decision
records have their own index instead, and reach the site as linked files.

A link to a source file whose text is the path of a Rust item leads to the item's API documentation, if the site has that.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
DECISIONS_INDEX = DOCS / "decisions/README.md"

CODE_BLOCK = r"^ *(?P<fence>`{3,}).*?^ *(?P=fence) *$"
CODE_SPAN = r"(?P<ticks>`+).*?(?P=ticks)"
LINK = r"\]\((?P<target>[^)\s]+)\)"
API_LINK = r"\[`(?P<item>quorate\w*(?:::\w+)*)`\]\((?P<file>[^)#\s]+\.rs)(?P<section>#[^)\s]+|)\)"
# Code comes first, so that text in it is never taken for a link.
CODE_OR_LINK = re.compile(f"{CODE_BLOCK}|{CODE_SPAN}|{API_LINK}|{LINK}", re.MULTILINE | re.DOTALL)

# A chapter in mdBook's JSON.
Chapter = dict[str, Any]


class Site:
    """The pages of the site, and the files that they link to."""

    def __init__(self, listed: set[Path]) -> None:
        self.files = repository_files()
        self.directories = {directory for file in self.files for directory in file.parents if directory.is_relative_to(ROOT)}
        self.pages = set(listed)
        self.pending: list[Path] = []
        self.errors: list[str] = []

    def require_all_pages_listed(self) -> None:
        manual = {file for file in self.files if file.is_relative_to(DOCS) and file.suffix == ".md"}
        decisions = DECISIONS_INDEX.read_text(encoding="utf-8")
        for file in sorted(manual - self.pages - {DOCS / "SUMMARY.md", DECISIONS_INDEX}):
            if file.parent != DECISIONS_INDEX.parent:
                self.errors.append(f"{file.relative_to(ROOT)} is missing from docs/SUMMARY.md")
            elif f"]({file.name})" not in decisions:
                self.errors.append(f"{file.relative_to(ROOT)} is missing from docs/decisions/README.md")

    def rewrite_links(self, source: Path, markdown: str) -> str:
        def replace(match: re.Match[str]) -> str:
            if match["item"]:
                return f"[`{match['item']}`]({self.api_link(source, match['item'], match['file'], match['section'])})"
            target = match["target"]
            if target is None or target.startswith("#") or re.match(r"[a-z]+:", target):
                return match[0]
            return f"]({self.link(source, target)})"

        return CODE_OR_LINK.sub(replace, markdown)

    def link(self, source: Path, target: str) -> str:
        """Translates a link between two files into one between their pages."""
        path, separator, anchor = target.partition("#")
        base = source if source in self.directories else source.parent
        file = Path(os.path.normpath(base / path))
        if file / "README.md" in self.files:
            file /= "README.md"
        if file not in self.files and file not in self.directories:
            self.errors.append(f"{source.relative_to(ROOT)}: {target} is not in the repository")
            return target
        if not is_asset(file) and file not in self.pages:
            self.pages.add(file)
            self.pending.append(file)
        return os.path.relpath(site_path(file), site_path(source).parent) + separator + anchor

    def api_link(self, source: Path, item: str, target: str, section: str) -> str:
        """Links to the API documentation of an item, or to its source file in a site without that."""
        file = Path(os.path.normpath(source.parent / target))
        page = api_page(item, file) if file in self.files else None
        if page is None:
            self.errors.append(f"{source.relative_to(ROOT)}: {target} does not define {item}")
            return target
        if not os.environ.get("QUORATE_SITE_HAS_API"):
            return self.link(source, target)
        if section:
            page = page.partition("#")[0] + section
        return os.path.relpath(f"api/{page}", site_path(source).parent)

    def linked_chapters(self) -> list[Chapter]:
        """Creates the pages that are linked to, but are not in the summary."""
        chapters = []
        while self.pending:
            file = self.pending.pop()
            content = self.rewrite_links(file, self.markdown(file))
            chapters.append(new_chapter(str(file.relative_to(ROOT)), content, site_path(file)))
        return sorted(chapters, key=lambda chapter: chapter["name"])

    def markdown(self, file: Path) -> str:
        title = f"# `{file.relative_to(ROOT)}`\n\n"
        if file in self.directories:
            children = sorted(child for child in self.files | self.directories if child.parent == file)
            return title + "".join(f"- [`{child.name}`]({child.name})\n" for child in children)
        try:
            text = file.read_text(encoding="utf-8")
        except UnicodeDecodeError:
            return title + "This is a binary file.\n"
        if file.suffix == ".md":
            return text
        fence = "```" + max(re.findall("`+", text), key=len, default="")
        # The language is `rs` and not `rust`, for which mdBook would hide lines that start with `#`.
        return f"{title}{fence}{file.suffix.lstrip('.') or 'text'}\n{text.rstrip()}\n{fence}\n"


def repository_files() -> set[Path]:
    """The files that Git tracks or would track, so that build output and private keys never reach the site."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return {ROOT / name for name in names if (ROOT / name).is_file()}


def is_asset(file: Path) -> bool:
    """Whether mdBook copies the file unchanged, as it does with images."""
    return file.is_relative_to(DOCS) and file.is_file() and file.suffix != ".md"


def site_path(file: Path) -> Path:
    path = file.relative_to(DOCS) if file.is_relative_to(DOCS) else "repository" / file.relative_to(ROOT)
    if file.is_dir():
        return path / "index.md"
    if file.name == "README.md":
        return path.with_name("index.md")
    if file.suffix == ".md" or is_asset(file):
        return path
    return path.with_name(f"{path.name}.md")


def api_page(item: str, file: Path) -> str | None:
    """The page that rustdoc writes for a module, a type or a method, or None if the file does not define it."""
    parts = re.fullmatch(r"(?P<module>[a-z_]+(?:::[a-z_]+)*)(?:::(?P<type>[A-Z]\w*)(?:::(?P<method>\w+))?)?", item)
    if parts is None:
        return None
    directory = parts["module"].replace("::", "/")
    if parts["type"] is None:
        module = directory.partition("/")[2]
        endings = (f"/src/{module}.rs", f"/src/{module}/mod.rs") if module else ("/src/lib.rs",)
        return f"{directory}/index.html" if file.as_posix().endswith(endings) else None
    code = file.read_text(encoding="utf-8")
    definition = re.search(rf"^pub (struct|enum|trait) {parts['type']}\b", code, re.MULTILINE)
    if definition is None:
        return None
    page = f"{directory}/{definition[1]}.{parts['type']}.html"
    if parts["method"] is None:
        return page
    return f"{page}#method.{parts['method']}" if re.search(rf"\bfn {parts['method']}\b", code) else None


def new_chapter(name: str, content: str, path: Path) -> Chapter:
    return {"name": name, "content": content, "number": None, "sub_items": [], "path": str(path), "source_path": None, "parent_names": []}


def chapters_in(items: list[Any]) -> Iterator[Chapter]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters_in(item["Chapter"]["sub_items"])


def append_linked_files(items: list[Any], chapters: list[Chapter]) -> None:
    """Appends the pages below one folded entry of the sidebar, which nests them by their numbers."""
    listing = "".join(f"- [`{chapter['name']}`]({chapter['path']})\n" for chapter in chapters)
    content = f"# Linked files\n\nThe manual links to these files of the repository.\n\n{listing}"
    parent = new_chapter("Linked files", content, Path("files.md"))
    number = len(items) + 1
    parent["number"] = [number]
    parent["sub_items"] = [{"Chapter": chapter | {"number": [number, index]}} for index, chapter in enumerate(chapters, start=1)]
    items.append({"Chapter": parent})


def main() -> None:
    # mdBook first asks whether the preprocessor supports its renderer.
    if sys.argv[1:2] == ["supports"]:
        return
    _, book = json.load(sys.stdin)
    listed = {Path(os.path.normpath(DOCS / chapter["path"])): chapter for chapter in chapters_in(book["items"])}
    site = Site(set(listed))
    site.require_all_pages_listed()
    for file, chapter in listed.items():
        chapter["path"] = str(site_path(file))
        chapter["source_path"] = chapter["path"]
        chapter["content"] = site.rewrite_links(file, chapter["content"])
    append_linked_files(book["items"], site.linked_chapters())
    if site.errors:
        sys.exit("\n".join(site.errors))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
