//! Checks that every link of the manual resolves, and every page that the program names.

use std::path::{Path, PathBuf};

use super::{in_root, read, without_code};
use crate::files_below;

/// Returns the Markdown files of a folder.
fn pages(folder: &str) -> Vec<PathBuf> {
    let mut files = files_below(&in_root(folder));
    files.retain(|path| path.extension().is_some_and(|it| it == "md"));
    files
}

/// Returns Markdown without its fenced blocks.
fn prose(page: &str) -> String {
    let mut prose = String::new();
    let mut is_fenced = false;
    for line in page.split_inclusive('\n') {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            prose += line;
        }
    }
    prose
}

/// Returns the targets of the links and pictures of a page, except those on other sites.
fn targets(page: &str) -> Vec<String> {
    let text = without_code(&prose(page));
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://")).map(str::to_owned).collect()
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "")
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// Returns whether a link in this page leads to an existing file, and to a heading if it names one.
fn resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    file.exists() && (anchor.is_empty() || anchors(&read(&file)).iter().any(|it| it == anchor))
}

/// Returns each `docs/NAME.md` in a text, with its anchor if it has one.
fn named_pages(text: &str) -> Vec<&str> {
    let words = text.split(|it: char| !it.is_alphanumeric() && !"/-_.#".contains(it));
    let paths = words.filter_map(|word| word.find("docs/").map(|at| &word[at..]));
    paths.filter(|path| path.contains(".md")).map(|path| path.trim_end_matches('.')).collect()
}

#[test]
fn every_link_resolves() {
    let mut dead = Vec::new();
    for page in
        [vec![in_root("README.md"), in_root("CHANGELOG.md")], pages("docs"), pages(".github")]
            .concat()
    {
        for target in targets(&read(&page)) {
            if !resolves(&page, &target) {
                dead.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(dead.is_empty(), "\n{}\n", dead.join("\n"));
}

/// Fails if a page is more than two links away from the README.
#[test]
fn the_index_has_every_page() {
    assert!(targets(&read(&in_root("README.md"))).contains(&"docs/README.md".to_owned()));
    let index = in_root("docs/README.md");
    let listed = targets(&read(&index));
    let mut missing = pages("docs");
    missing.retain(|page| *page != index && !listed.iter().any(|it| page.ends_with(it)));
    assert!(missing.is_empty(), "docs/README.md lacks {missing:?}");
}

/// Fails if a message, a help text, a comment or a packaged file names a page that has gone.
#[test]
fn every_named_page_exists() {
    let readme = in_root("README.md");
    let mut dead = Vec::new();
    for folder in ["src", "clients", "examples", "benches", "packaging"] {
        for file in files_below(&in_root(folder)) {
            for target in named_pages(&read(&file)) {
                if !resolves(&readme, target) {
                    dead.push(format!("{}: {target}", file.display()));
                }
            }
        }
    }
    assert!(dead.is_empty(), "\n{}\n", dead.join("\n"));
}

#[test]
fn links_are_found_and_followed() {
    let page = "# Services and `all`?\n[![a](a.png)](b.md#c) `x[0](y)` [`d`](https://e)\n\
                ```\n# a prompt [f](g)\n```\n";
    assert_eq!(targets(page), ["a.png", "b.md#c"]);
    assert_eq!(anchors(page), ["services-and-all"]);
    assert_eq!(named_pages("see docs/a.md. (../docs/b.md#c)"), ["docs/a.md", "docs/b.md#c"]);

    let limits = in_root("docs/limits.md");
    assert!(resolves(&limits, "#sessions") && resolves(&limits, "../README.md#limits"));
    assert!(!resolves(&limits, "#session") && !resolves(&limits, "limit.md"));
}
