//! Every relative link in the repository's Markdown files leads to an existing file and heading, and a user's page
//! states its rules instead of linking to source code.

use std::fs;
use std::path::Path;

use crate::project::architecture::source::{files_ending_in, root};

/// The lines outside fenced code blocks.
fn prose(text: &str) -> Vec<&str> {
    let mut in_code = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push(line);
        }
    }
    lines
}

/// The anchors that GitHub gives to the headings. A repeated heading gets a number.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for line in prose(text).into_iter().filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let is_kept = |letter: &char| letter.is_alphanumeric() || "-_ ".contains(*letter);
        let plain: String = title.chars().filter(is_kept).collect();
        let plain = plain.replace(' ', "-");
        let mut anchor = plain.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

/// The relative targets of inline links, images and HTML attributes, outside code.
fn links(text: &str) -> Vec<String> {
    let text = prose(text).join("\n");
    let text: String = text.split('`').step_by(2).collect();
    let mut links = Vec::new();
    for (open, close) in [("](", ')'), ("src=\"", '"'), ("href=\"", '"')] {
        for rest in text.split(open).skip(1) {
            let target = rest.split([close, ' ']).next().unwrap_or_default();
            if !target.contains(':') {
                links.push(target.to_owned());
            }
        }
    }
    links
}

/// Whether the file that `link` names from `page` exists, and has the link's anchor.
fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        page.parent().expect("a folder").join(file)
    };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|found| found == anchor))
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut pages = vec![root().join("README.md")];
    pages.extend(files_ending_in("md"));
    let mut broken = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(page).expect("a readable page");
        for link in links(&text) {
            if !resolves(page, &link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_for_users_do_not_link_to_source_code() {
    let docs = root().join("docs");
    let mut pages = files_ending_in("md");
    pages.retain(|page| page.starts_with(&docs) && !page.starts_with(docs.join("development")));
    // This page names the programs that have measured its figures.
    pages.retain(|page| !page.ends_with("benchmarks.md"));
    assert!(!pages.is_empty());
    pages.push(root().join("README.md"));
    let sources = ["coordinator/", "crates/", "proto/", "python/", "worker/"];
    let mut found = Vec::new();
    for page in &pages {
        for link in links(&fs::read_to_string(page).expect("a readable page")) {
            let target = link.trim_start_matches("../");
            let is_source = sources.iter().any(|folder| target.starts_with(folder));
            if is_source && !target.ends_with(".ipynb") {
                found.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(
        found.is_empty(),
        "state the rule instead:\n{}",
        found.join("\n")
    );
}

#[test]
fn links_and_headings_are_found_outside_code_only() {
    let text = "# A, `b` & c\n[one](a.md#b) `[no](x)` [web](https://example.org)\n\
                ```\n# no\n[no](y)\n```\n## Twice\n## Twice\n<img src=\"b.png\">";
    assert_eq!(links(text), ["a.md#b", "b.png"]);
    assert_eq!(anchors(text), ["a-b--c", "twice", "twice-1"]);
}

#[test]
fn a_missing_file_or_heading_is_a_broken_link() {
    let readme = root().join("README.md");
    assert!(resolves(
        &readme,
        "docs/development/architecture.md#architecture"
    ));
    assert!(!resolves(
        &readme,
        "docs/development/architecture.md#no-such-heading"
    ));
    assert!(!resolves(&readme, "docs/no-such-page.md"));
    assert!(!resolves(&readme, "#no-such-heading"));
}
