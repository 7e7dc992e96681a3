"""Checks the links of the repository, without a network. `script/lint links` runs it.

* Each relative link and image of a Markdown file names a file, and its fragment names a heading there.
* Each path of a page that code, a message or a deploy file mentions exists.
* The index links to each page of the manual.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

INDEX = Path("docs/README.md")
# Recorded data keeps the paths of the release that wrote it.
RECORDED = ("tools/compat/", "tools/fuzz/corpus/")
# The installed manual is below /usr/share/doc/capstan. After any other slash, the path is part of a URL.
# After `](`, it is a link, which `links` finds.
MENTION = re.compile(r"(?:(?<![\w/-])(?<!\]\()|(?<=/doc/capstan/))docs/[\w/.-]+\.md(?:#[\w-]+)?")


@cache
def tokens(page: Path) -> list[Token]:
    parsed: list[Token] = MarkdownIt().enable("table").parse(page.read_text("utf-8"))
    return parsed


@cache
def anchors(page: Path) -> set[str]:
    """The ids that GitHub gives to the headings: a repeated one gets `-1`, `-2` and so on."""
    found: set[str] = set()
    for opening, heading in zip(tokens(page), tokens(page)[1:]):
        if opening.type == "heading_open":
            title = "".join(part.content for part in heading.children or [])
            anchor = slug = re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")
            repeats = 0
            while anchor in found:
                repeats += 1
                anchor = f"{slug}-{repeats}"
            found.add(anchor)
    return found


def links(page: Path) -> Iterator[tuple[int, Path, str]]:
    """The relative links and images of a page: the first line of their block, their file and their fragment."""
    line = 1
    for block in tokens(page):
        line = block.map[0] + 1 if block.map else line
        for part in block.children or []:
            if part.type in ("link_open", "image"):
                url = urlsplit(str(part.attrGet("href") or part.attrGet("src") or ""))
                if not url.scheme and not url.netloc:
                    file = Path(os.path.normpath(page.parent / unquote(url.path))) if url.path else page
                    yield line, file, unquote(url.fragment)


def mentions(file: Path) -> Iterator[tuple[int, Path, str]]:
    for line, text in enumerate(file.read_text("utf-8", errors="replace").split("\n"), 1):
        for mention in MENTION.findall(text):
            path, _, fragment = mention.partition("#")
            yield line, Path(path), fragment


def problems(files: list[Path]) -> Iterator[str]:
    # An ignored file, or one outside the repository, is missing in a new clone.
    known = {path for file in files for path in (file, *file.parents)}
    for file in files:
        if file.suffix != ".md" and str(file).startswith(RECORDED):
            continue
        for line, target, fragment in [*mentions(file), *(links(file) if file.suffix == ".md" else [])]:
            if target not in known:
                yield f"{file}:{line}: {target} does not exist"
            elif fragment and target.suffix == ".md" and fragment not in anchors(target):
                yield f"{file}:{line}: {target} has no heading #{fragment}"

    # The index links to the folder of the decisions, which is one level deeper.
    listed = {target for _, target, _ in links(INDEX)}
    for page in sorted({*INDEX.parent.glob("*.md"), *INDEX.parent.glob("*/*.md")} - listed - {INDEX}):
        yield f"{INDEX}: add a link to {page}"


def sources() -> Iterator[Path]:
    if Path(".git").exists():
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        yield from map(Path, subprocess.check_output(command, text=True).split("\0"))
        return
    ignored = {Path(line.lstrip("/")) for line in Path(".gitignore").read_text().split()}
    for directory, below, names in os.walk("."):
        below[:] = [name for name in below if Path(directory, name) not in ignored]
        yield from (Path(directory, name) for name in names)


def main() -> None:
    os.chdir(Path(__file__).resolve().parent.parent)
    files = sorted(file for file in sources() if file.is_file())
    if found := list(problems(files)):
        sys.exit("\n".join(found))
    print(f"the links of {len(files)} files are valid")


if __name__ == "__main__":
    main()
