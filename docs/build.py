"""Builds the manual with the given mdBook program, and checks its references.

mdBook reads one directory, but some pages are outside docs/. They are all copied with the repository's
layout, so that the same relative links work in both places.
"""

import functools
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from urllib.parse import unquote

SUMMARY = Path("docs/SUMMARY.md")
SOURCE = Path("target/manual/src")
BOOK = Path("target/manual/book")
LINK = re.compile(r"(?<=\]\()[^)\s]+(?=\))")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link)) if link else page


def prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.S)


def links(page: Path) -> Iterator[tuple[Path, str]]:
    """Yields the file and the anchor of each relative link."""
    if page.suffix == ".html":
        found = re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="([^"]+)"', page.read_text())
    else:
        found = LINK.findall(prose(page))
    for link in found:
        if ":" not in link:
            path, _, anchor = unquote(link).partition("#")
            yield resolve(page, path), anchor


@functools.cache
def anchors(page: Path) -> list[str]:
    """Returns the ids of an HTML page, or those that GitHub gives to Markdown headings."""
    if page.suffix == ".html":
        return re.findall(r' id="([^"]+)"', page.read_text())
    headings = re.findall(r"^#+ (.*)", prose(page), re.M)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def broken_links(pages: list[Path]) -> Iterator[str]:
    for page in pages:
        for path, anchor in links(page):
            if not path.is_file():
                yield f"{page}: links to {path}, which is not a file"
            elif anchor and anchor not in anchors(path):
                yield f"{page}: {path} has no anchor {anchor}"


def missing_sources() -> Iterator[str]:
    for page in Path("docs/design").glob("*.md"):
        for path in re.findall(r"`([\w-]+/[\w./-]*(?:\.rs|\.proto|\.txt|/))`", prose(page)):
            if not Path(path).exists():
                yield f"{page}: names {path}, which does not exist"
    tests = "".join(path.read_text() for path in Path("tests/tests").rglob("*.rs"))
    for name in re.findall(r"`(\w+)` \|$", prose(Path("docs/promises.md")), re.M):
        if f"fn {name}(" not in tests:
            yield f"docs/promises.md: there is no test {name}"


def copy_sources(pages: list[Path]) -> None:
    """Copies the pages and the files that they link to, and writes mdBook's table of contents."""
    shutil.rmtree(SOURCE, ignore_errors=True)
    for path in {*pages, *(path for page in pages for path, _ in links(page))}:
        (SOURCE / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, SOURCE / path)
    summary = LINK.sub(lambda link: str(resolve(SUMMARY, link[0])), SUMMARY.read_text())
    (SOURCE / "SUMMARY.md").write_text(f"{summary}\n[All pages]({SUMMARY})\n")


def exit_on(problems: Iterable[str]) -> None:
    if report := "\n".join(problems):
        sys.exit(report)


def main() -> None:
    exit_on(broken_links([SUMMARY]))
    pages = [SUMMARY, *(path for path, _ in links(SUMMARY))]
    exit_on(f"{page}: is not in {SUMMARY}" for page in Path("docs").rglob("*.md") if page not in pages)
    exit_on([*broken_links(pages), *missing_sources()])
    copy_sources(pages)
    subprocess.run([sys.argv[1], "build"], check=True)
    exit_on(broken_links([BOOK / "index.html", *(BOOK / page.with_suffix(".html") for page in pages)]))


if __name__ == "__main__":
    main()
