//! Checks that relative links in Markdown files point to existing files and headings.

use anyhow::{Context, Result, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::fs;
use std::path::{Path, PathBuf};

/// Checks every Markdown file below `root`. External URLs are not fetched.
pub(crate) fn check(root: &Path) -> Result<()> {
    let mut broken_links = Vec::new();
    for file in markdown_files(root)? {
        let text = read_file(&file)?;
        for (event, range) in Parser::new_ext(&text, Options::ENABLE_TABLES).into_offset_iter() {
            // A destination with `:` or `@` is an external URL or an email address.
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event
                && !dest_url.contains([':', '@'])
                && let Err(error) = check_link(&file, &dest_url)
            {
                let line = text[..range.start].matches('\n').count() + 1;
                broken_links.push(format!("{}:{line}: {dest_url}: {error}", file.strip_prefix(root)?.display()));
            }
        }
    }
    ensure!(broken_links.is_empty(), "broken Markdown links:\n  {}", broken_links.join("\n  "));
    Ok(())
}

fn check_link(file: &Path, link: &str) -> Result<()> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { file.to_owned() } else { file.with_file_name(path) };
    ensure!(target.exists(), "no such file");
    if !anchor.is_empty() && is_markdown(&target) {
        ensure!(heading_anchors(&read_file(&target)?).iter().any(|heading| heading == anchor), "no such heading");
    }
    Ok(())
}

/// Returns the anchors of a page's headings: lower case, with hyphens for spaces and without other punctuation.
fn heading_anchors(text: &str) -> Vec<String> {
    let (mut anchors, mut title) = (Vec::new(), String::new());
    for event in Parser::new(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => title.clear(),
            Event::Text(part) | Event::Code(part) => title.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                title.retain(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
                anchors.push(title.to_lowercase().replace(' ', "-"));
            }
            _ => {}
        }
    }
    anchors
}

/// Lists Markdown files recursively, skipping hidden directories, npm packages and build output.
pub(crate) fn markdown_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        if name.to_string_lossy().starts_with('.')
            || name == "target"
            || name == "node_modules"
            || path.join("CACHEDIR.TAG").exists()
        {
            continue;
        }
        if entry.file_type()?.is_dir() {
            files.extend(markdown_files(&path)?);
        } else if is_markdown(&path) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

pub(crate) fn read_file(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_files_and_headings_are_reported() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("docs")).unwrap();
        let readme = "# The host's `disk`\n[a](docs) [b](#the-hosts-disk) [c](https://example.invalid) `[d](code)`";
        fs::write(root.path().join("README.md"), readme).unwrap();
        let page = "[a](../README.md#the-hosts-disk)\n[b](README.md)\n[c](../README.md#other)";
        fs::write(root.path().join("docs/page.md"), page).unwrap();
        let error = check(root.path()).unwrap_err().to_string();
        assert_eq!(
            error.lines().skip(1).map(str::trim).collect::<Vec<_>>(),
            ["docs/page.md:2: README.md: no such file", "docs/page.md:3: ../README.md#other: no such heading"]
        );
    }

    #[test]
    fn the_manual_has_no_broken_links() {
        check(&crate::step::workspace_root()).unwrap();
    }
}
