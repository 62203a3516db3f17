"""MkDocs hooks that choose the site's pages and their order.

The README is the front page, and docs/index.md supplies the navigation. Each file or directory
outside docs/ that a page links to gets a page, so the site needs no git host.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parent.parent
ROOT = DOCS.parent
RENAMED = {ROOT / "README.md": "index.md", DOCS / "index.md": "contents.md"}
# The path of a relative link, without its anchor.
TARGET = re.compile(r"(?<=\]\()[\w.][\w./-]*(?=[#)])")
LANGUAGES = {".service": "ini", ".socket": "ini", ".timer": "ini", ".yml": "yaml", "": "text"}


def site_path(path: Path) -> str:
    """Return the name that MkDocs has for a file of the repository."""
    if path in RENAMED:
        return RENAMED[path]
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    return f"files/{path.relative_to(ROOT).as_posix()}.md"


def decisions() -> list[object]:
    """Return the navigation of the decision records, by subject."""
    subjects: dict[str, list[str]] = {}
    for path in sorted(DOCS.glob("adr/[0-9]*.md")):
        subject = path.read_text("utf-8").partition("Subject: ")[2].partition(".")[0]
        subjects.setdefault(subject, []).append(site_path(path))
    return [{"Overview": "adr/README.md"}, *({name: pages} for name, pages in subjects.items())]


def on_config(config: MkDocsConfig) -> None:
    """Make a section of each item of docs/index.md."""
    config.nav = [{"Home": [{"Overview": "index.md"}, {"All pages": "contents.md"}]}]
    for item in (DOCS / "index.md").read_text("utf-8").split("\n* **")[1:]:
        pages = [
            {title[0].upper() + title[1:]: decisions() if path == "adr/README.md" else path}
            for title, path in re.findall(r"\[([^\]]+)\]\(([^)#]+)\)", item)
        ]
        config.nav.append({item.partition(":")[0]: pages})


def linked_pages(path: Path) -> dict[str, str]:
    """Return the Markdown that shows a file, or a directory and its files, by name on the site."""
    head = f"---\nsearch:\n  exclude: true\n---\n# {path.relative_to(ROOT).as_posix()}\n\n"
    if path.is_file():
        language = LANGUAGES.get(path.suffix, path.suffix[1:])
        return {site_path(path): f"{head}````{language}\n{path.read_text('utf-8')}\n````\n"}
    # Only examples of configuration: a checkout may also hold secrets and data.
    shown = sorted(
        one for one in path.iterdir() if re.search(r"\.(ya?ml|service)$|^Containerfile", one.name)
    )
    listing = "".join(f"* [{one.name}]({path.name}/{one.name}.md)\n" for one in shown)
    pages = {site_path(path): head + listing}
    for one in shown:
        pages |= linked_pages(one)
    return pages


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the README, and the linked files outside docs/."""
    files.remove(files.src_uris["index.md"])
    for path, name in RENAMED.items():
        files.append(File.generated(config, name, abs_src_path=str(path)))
    linked: dict[str, str] = {}
    for page in [ROOT / "README.md", *DOCS.rglob("*.md")]:
        for target in TARGET.findall(page.read_text("utf-8")):
            path = (page.parent / target).resolve()
            if path.exists() and site_path(path).startswith("files/"):
                linked |= linked_pages(path)
    for name, text in linked.items():
        files.append(
            File.generated(config, name, content=text, inclusion=InclusionLevel.NOT_IN_NAV)
        )


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point links at their targets' places on the site, and rank history last in the search."""
    if page.file.src_uri.startswith(("adr/", "changelog")):
        page.meta["search"] = {"boost": 0.2}
    if page.file.abs_src_path is None:
        return markdown
    source, here = Path(page.file.abs_src_path).parent, Path(page.file.src_uri).parent
    return TARGET.sub(
        lambda link: os.path.relpath(site_path((source / link[0]).resolve()), here), markdown
    )
