"""Builds the manual as a site: `python docs/build.py FOLDER`. A broken link or anchor is an error.

The pages link to files elsewhere in the repository, which works on GitHub but not in a site. So Zensical builds from a
copy of the pages, in which each such link leads to a page that shows the file.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
CONFIG = DOCS / "mkdocs.yml"
# The tools of the site, and what a run of the notebook leaves.
NOT_PUBLISHED = shutil.ignore_patterns(
    "build.py", "examples", "mkdocs.yml", "requirements.txt", ".*", "__pycache__", "data", "runs", "*.onnx", "*.whl"
)
# Code comes first, so that a link inside code is not taken for one.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`\n]*`|\]\((?P<path>[^):#\s]+)(?:#[^)\s]*)?\)", re.DOTALL)
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


def show_source(source: Path, pages: Path) -> Path:
    """Writes a page that shows a file or lists a folder of the repository, and returns its path."""
    name = source.relative_to(ROOT).as_posix()
    if source.is_dir():
        files = sorted(path.relative_to(source).as_posix() for path in source.rglob("*") if path.is_file())
        language, content = "text", "\n".join(files)
    else:
        language, content = source.suffix.lstrip(".") or "text", source.read_text(encoding="utf-8")
    # Hidden folders, such as .github, would be left out of the site.
    page = pages / "source" / f"{name.lstrip('.')}.md"
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(f"{NOT_SEARCHED}# `{name}`\n\n``````{language}\n{content}\n``````\n", encoding="utf-8")
    return page


def adapt(name: Path, pages: Path) -> list[str]:
    """Rewrites what works only on GitHub in a copied page, and returns the links that have no target."""
    page, broken = pages / name, []

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            # In a table, GitHub needs a backslash before a bar even within code, where Zensical would show it.
            return match[0] if match[0].startswith("```") else match[0].replace("\\|", "|")
        target = (DOCS / name.parent / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            broken.append(match["path"])
        elif not target.is_relative_to(DOCS):
            return f"]({os.path.relpath(show_source(target, pages), page.parent)})"
        return match[0]

    page.write_text(CODE_OR_LINK.sub(rewrite, page.read_text(encoding="utf-8")), encoding="utf-8")
    return broken


def build(site: Path) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        project = Path(temporary)
        pages = project / "docs"
        shutil.copytree(DOCS, pages, ignore=NOT_PUBLISHED)
        shutil.copy(CONFIG, project)
        listed = set(re.findall(r"\S+\.md$", CONFIG.read_text(encoding="utf-8"), re.MULTILINE))
        names = sorted(page.relative_to(pages) for page in pages.rglob("*.md"))
        found = {name.as_posix() for name in names}
        errors = [f"docs/mkdocs.yml does not list {name}" for name in sorted(found - listed)]
        errors += [f"docs/mkdocs.yml lists {name}, which does not exist" for name in sorted(listed - found)]
        for name in names:
            errors += [f"docs/{name} links to {link}, which does not exist" for link in adapt(name, pages)]
        if errors:
            sys.exit("\n".join(errors))
        if status := subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project):
            sys.exit(status)
        # Only an earlier site is removed, so that a mistyped argument deletes nothing.
        if (site / "search.json").is_file():
            shutil.rmtree(site)
        shutil.copytree(project / "site", site, dirs_exist_ok=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python docs/build.py FOLDER")
    build(Path(sys.argv[1]))
