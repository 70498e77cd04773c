//! Limits the length of the manual's tutorials, guides and operations pages.

use crate::links::{markdown_files, read_file};
use anyhow::{Result, ensure};
use std::path::Path;

const DIRECTORIES: [&str; 3] = ["docs/tutorials", "docs/guides", "docs/operations"];
const MAX_PAGE_WORDS: usize = 2_000;
const MAX_TOTAL_WORDS: usize = 60_000;

/// Counts words as `wc -w` does, so code blocks and tables count too.
pub(crate) fn check_length(root: &Path) -> Result<()> {
    let mut problems = Vec::new();
    let mut total_words = 0;
    for directory in DIRECTORIES {
        for file in markdown_files(&root.join(directory))? {
            let words = read_file(&file)?.split_whitespace().count();
            total_words += words;
            if words > MAX_PAGE_WORDS {
                let page = file.strip_prefix(root)?.display();
                problems.push(format!("{page}: {words} words, above the limit of {MAX_PAGE_WORDS}"));
            }
        }
    }
    if total_words > MAX_TOTAL_WORDS {
        let directories = DIRECTORIES.join(", ");
        problems.push(format!("{directories}: {total_words} words, above the limit of {MAX_TOTAL_WORDS}"));
    }
    ensure!(
        problems.is_empty(),
        "the manual is too long; shorten it, or move details to docs/reference or docs/internals:\n  {}",
        problems.join("\n  ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn one_word_above_the_limits_is_reported() {
        let root = tempfile::tempdir().unwrap();
        let write_page = |name: &str, words: usize| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "word\n".repeat(words)).unwrap();
        };
        for index in 0..MAX_TOTAL_WORDS / MAX_PAGE_WORDS {
            write_page(&format!("{}/{index}.md", DIRECTORIES[index % DIRECTORIES.len()]), MAX_PAGE_WORDS);
        }
        write_page("docs/reference/cli.md", MAX_TOTAL_WORDS);
        check_length(root.path()).unwrap();

        write_page("docs/guides/1.md", MAX_PAGE_WORDS + 1);
        let error = check_length(root.path()).unwrap_err().to_string();
        assert_eq!(
            error.lines().skip(1).map(str::trim).collect::<Vec<_>>(),
            [
                "docs/guides/1.md: 2001 words, above the limit of 2000",
                "docs/tutorials, docs/guides, docs/operations: 60001 words, above the limit of 60000",
            ]
        );
    }
}
