//! Finds a dotenv file that a build would copy without naming it. Everyone who can pull the image could read its passwords.

use super::Engine;
use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

/// The search is breadth-first, and ends after this number of directory entries.
const MAX_ENTRIES: usize = 50_000;
/// The dotenv files in these directories are those of other authors.
const FOREIGN_DIRECTORIES: [&str; 4] = [".git", ".venv", "node_modules", "vendor"];

/// A file that the build copies, and the file whose patterns could exclude it.
#[derive(Debug, PartialEq)]
pub(super) struct Leak {
    /// The path in the context.
    pub(super) file: String,
    pub(super) ignore_file: PathBuf,
}

/// A line of an ignore file.
struct Pattern {
    segments: Vec<String>,
    is_exception: bool,
}

pub(super) fn find_leak(engine: Engine, context: &Path, dockerfile: &Path) -> Option<Leak> {
    let mut ignore_files = vec![PathBuf::from(format!("{}.dockerignore", dockerfile.display()))];
    if engine == Engine::Podman {
        ignore_files.push(context.join(".containerignore"));
    }
    let ignore_file = ignore_files.into_iter().find(|path| path.is_file());
    let ignore_file = ignore_file.unwrap_or_else(|| context.join(".dockerignore"));
    let patterns = parse_patterns(&fs::read_to_string(&ignore_file).unwrap_or_default());
    let sources = copied_sources(&String::from_utf8_lossy(&fs::read(dockerfile).ok()?));
    let file = list_dotenv_files(context).into_iter().find(|file| is_copied_by_chance(file, &sources, &patterns))?;
    Some(Leak { file: file.join("/"), ignore_file })
}

/// By convention, files such as `.env.example` and `.env.production` are committed, and have no passwords.
fn is_dotenv(name: &str) -> bool {
    name == ".env" || (name.starts_with(".env.") && name.ends_with(".local"))
}

fn list_dotenv_files(context: &Path) -> Vec<Vec<String>> {
    let mut files = Vec::new();
    let mut directories = VecDeque::from([Vec::<String>::new()]);
    let mut entry_count = 0;
    while let Some(directory) = directories.pop_front()
        && entry_count < MAX_ENTRIES
    {
        for entry in fs::read_dir(context.join(directory.join("/"))).into_iter().flatten().flatten() {
            entry_count += 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = || [&directory[..], std::slice::from_ref(&name)].concat();
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_dir() && !FOREIGN_DIRECTORIES.contains(&name.as_str()) {
                directories.push_back(path());
            } else if kind.is_file() && is_dotenv(&name) && entry.metadata().is_ok_and(|file| file.len() > 0) {
                files.push(path());
            }
        }
    }
    files
}

fn is_copied_by_chance(file: &[String], sources: &[Vec<String>], patterns: &[Pattern]) -> bool {
    let names_dotenv = |pattern: &[String]| pattern.last().is_some_and(|name| name.starts_with(".env"));
    let deciding = patterns.iter().rfind(|pattern| covers(&pattern.segments, file));
    if deciding.is_some_and(|pattern| !pattern.is_exception || names_dotenv(&pattern.segments)) {
        return false;
    }
    let matching: Vec<&Vec<String>> = sources.iter().filter(|source| covers(source, file)).collect();
    !matching.is_empty() && !matching.iter().any(|source| names_dotenv(source))
}

fn segments(path: &str) -> Vec<String> {
    path.split('/').filter(|segment| !matches!(*segment, "" | ".")).map(str::to_owned).collect()
}

fn parse_patterns(text: &str) -> Vec<Pattern> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let parse = |line: &str| Pattern {
        segments: segments(line.trim_start_matches('!').trim_start()),
        is_exception: line.starts_with('!'),
    };
    lines.map(parse).filter(|pattern| !pattern.segments.is_empty()).collect()
}

/// Returns the sources in the context of each `COPY` and `ADD`. A variable can stand for any directory.
fn copied_sources(dockerfile: &str) -> Vec<Vec<String>> {
    let lines: Vec<&str> = dockerfile.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    let mut sources = Vec::new();
    for instruction in lines.join("\n").replace("\\\n", " ").lines() {
        let mut words = instruction.split_whitespace();
        let keyword = words.next().unwrap_or_default().to_uppercase();
        let (flags, operands): (Vec<&str>, Vec<&str>) = words.partition(|word| word.starts_with("--"));
        let is_exempt =
            |flag: &&str| flag.starts_with("--from=") || (flag.starts_with("--exclude=") && flag.contains(".env"));
        if !matches!(keyword.as_str(), "COPY" | "ADD") || flags.iter().any(is_exempt) {
            continue;
        }
        let mut paths: Vec<String> = serde_json::from_str(&operands.join(" "))
            .unwrap_or_else(|_| operands.iter().map(|word| word.trim_matches('"').to_owned()).collect());
        paths.pop();
        for path in paths {
            let resolve = |segment: String| if segment.contains('$') { "**".to_owned() } else { segment };
            sources.push(segments(&path).into_iter().map(resolve).collect());
        }
    }
    sources
}

/// Whether a pattern matches a path, or a directory above it.
fn covers(pattern: &[String], path: &[String]) -> bool {
    match (pattern.split_first(), path.split_first()) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some((first, rest)), Some((_, below))) if first == "**" => covers(rest, path) || covers(pattern, below),
        (Some((first, rest)), Some((name, below))) => matches(first.as_bytes(), name.as_bytes()) && covers(rest, below),
    }
}

/// Matches a name against a pattern with `*` and `?`.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern.split_first(), name.split_first()) {
        (None, rest) => rest.is_none(),
        (Some((b'*', rest)), _) => (0..=name.len()).any(|skipped| matches(rest, &name[skipped..])),
        (Some((expected, rest)), Some((actual, tail))) => {
            (*expected == b'?' || expected == actual) && matches(rest, tail)
        }
        (Some(_), None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dotenv_file_is_found_unless_the_build_omits_or_names_it() {
        for (file, instruction, patterns, expected) in [
            (".env", "COPY . .", "", true),
            (".env", "copy --chown=1 \\\n  ./ /app", ".venv\n.env.local\n# .env *\n", true),
            (".env", r#"ADD ["*", "/app/"]"#, "", true),
            (".env", "COPY $SOURCE .", "", true),
            (".env.local", "COPY . .", ".env\n", true),
            ("app/.env", "COPY app /app", ".env\n", true),
            ("app/.env", "COPY . .", "*\n!app\n", true),
            ("app/.env", "COPY . .", ".git\r\n**/.env*\r\n", false),
            ("app/.env", "COPY src /app", "", false),
            (".env", "COPY . .", "*\n!src\n", false),
            (".env", "COPY . .", "!.env\n", false),
            (".env", "COPY . .\nCOPY .env .", "", false),
            (".env", "COPY app.py .", "", false),
            (".env", "COPY --from=base . .", "", false),
            (".env.example", "COPY . .", "", false),
            ("node_modules/a/.env", "COPY . .", "", false),
        ] {
            let directory = test_support::tempdir();
            let context = directory.path();
            fs::create_dir_all(context.join(file).parent().unwrap()).unwrap();
            for (name, content) in [(file, "A=1"), ("Dockerfile", instruction), (".dockerignore", patterns)] {
                fs::write(context.join(name), content).unwrap();
            }
            let leak = Leak { file: file.to_owned(), ignore_file: context.join(".dockerignore") };
            let found = find_leak(Engine::Docker, context, &context.join("Dockerfile"));
            assert_eq!(found, expected.then_some(leak), "{file} {instruction} {patterns}");
        }
    }
}
