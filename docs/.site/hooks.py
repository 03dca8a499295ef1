"""MkDocs hooks that let the same Markdown serve GitHub and the site."""

import logging
import re
from pathlib import Path

log = logging.getLogger("mkdocs.hooks")


def on_config(config):
    """Builds the navigation from docs/README.md: each page goes under the heading that first links to it."""
    index = Path(config.docs_dir, "README.md").read_text(encoding="utf-8")
    config.nav = [{"Overview": "README.md"}]
    listed = set()
    for section in index.split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        pages = []
        for page in re.findall(r"\]\((\w[\w/-]*\.md)", text):
            if page not in listed:
                listed.add(page)
                pages.append(page)
        config.nav.append({heading: pages})


def on_page_markdown(markdown, page, config, files):
    """Points the links that leave docs/ at the repository, because the site does not have their targets."""
    docs = Path(config.docs_dir).resolve()

    def rewrite(link):
        target = (Path(page.file.abs_src_path).parent / link[1]).resolve()
        if target.is_relative_to(docs):
            return link[0]
        if not target.exists():
            log.warning("%s links to %s, which does not exist", page.file.src_uri, link[1])
            return link[0]
        view = "tree" if target.is_dir() else "blob"
        return f"]({config.repo_url}/{view}/main/{target.relative_to(docs.parent).as_posix()}"

    return re.sub(r"\]\((\.\./[^)#\s]*)", rewrite, markdown)
