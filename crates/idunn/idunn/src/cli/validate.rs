//! `idunn validate`: checks recipes (a repository's build instructions) and bindings (the operator's configuration)
//! offline, and reports every problem. A binding *admits* a recipe if it grants everything that the recipe requests.

#[cfg(test)]
mod tests;

use crate::config::admission::admit;
use crate::config::binding::{Binding, check_together};
use crate::config::bindings::check_writers;
use crate::config::document::{self, Document, Findings, Problem, Problems, Strict, has_field};
use crate::config::recipe::Recipe;
use idunn_runtime::Digest;
use serde::Serialize;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Human,
    /// JSON.
    Json,
}

/// The result of validation.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Whether no problem was found.
    pub valid: bool,
    /// How many files were read.
    pub files: usize,
    /// The recipes that a binding admits.
    pub plans: Vec<Admitted>,
    /// All problems found.
    pub problems: Vec<Problem>,
}

/// A recipe that a binding admits.
#[derive(Debug, Serialize)]
pub(crate) struct Admitted {
    /// The name of the service or site.
    pub target: String,
    /// The digest of the recipe and the binding together.
    pub plan: Digest,
}

/// Runs `idunn validate FILES`, on files or the `*.toml` files in directories. Checks recipes against their bindings,
/// and bindings against each other. Also checks the permissions of files in `bindings_dir`. Opens no other files.
pub(super) fn print_files(paths: &[PathBuf], bindings_dir: &Path, as_json: bool) -> super::Result<u8> {
    Validator::read(paths, bindings_dir).print(as_json)
}

/// Runs `idunn validate --recipe FILE [--binding FILE]`.
pub(super) fn print_pair(
    recipe: &Path,
    binding: Option<&Path>,
    bindings_dir: &Path,
    as_json: bool,
) -> super::Result<u8> {
    let mut validator = Validator { bindings_dir: bindings_dir.to_owned(), is_pair: true, ..Validator::default() };
    validator.validate_path(recipe);
    if !validator.bindings.is_empty() {
        validator.add_file_problem(recipe, "is not a recipe: pass a binding with `--binding`".to_owned());
    }
    if let Some(binding) = binding {
        let recipe_count = validator.recipes.len();
        validator.validate_path(binding);
        if validator.recipes.len() > recipe_count {
            validator.add_file_problem(binding, "is not a binding: pass a recipe with `--recipe`".to_owned());
        }
    }
    validator.print(as_json)
}

impl Report {
    /// Returns 0 if all files are valid, and 1 otherwise.
    pub(crate) fn exit_code(&self) -> u8 {
        u8::from(!self.valid)
    }

    /// Formats the report.
    pub(crate) fn text(&self, format: Format) -> String {
        if format == Format::Json {
            return serde_json::to_string_pretty(self).expect("a report is JSON") + "\n";
        }
        let mut text = String::new();
        for problem in &self.problems {
            let _ = writeln!(text, "{problem}");
        }
        for plan in &self.plans {
            let _ = writeln!(text, "{}: admitted as plan {}", plan.target, plan.plan);
        }
        let files = if self.files == 1 { "1 file".to_owned() } else { format!("{} files", self.files) };
        let _ = match self.problems.len() {
            0 => writeln!(text, "{files}, no problems"),
            1 => writeln!(text, "{files}, 1 problem"),
            count => writeln!(text, "{files}, {count} problems"),
        };
        text
    }
}

#[derive(Default)]
struct Validator {
    bindings_dir: PathBuf,
    /// Whether the recipe is checked against the binding even if their target names differ.
    is_pair: bool,
    files: usize,
    recipes: Vec<Document<Recipe>>,
    bindings: Vec<Document<Binding>>,
    problems: Vec<Problem>,
}

impl Validator {
    fn read(paths: &[PathBuf], bindings_dir: &Path) -> Self {
        let mut validator = Self { bindings_dir: bindings_dir.to_owned(), ..Self::default() };
        for path in paths {
            validator.validate_path(path);
        }
        validator
    }

    /// Prints the notes and the report, and returns the exit code.
    fn print(self, as_json: bool) -> super::Result<u8> {
        for note in self.bindings.iter().flat_map(|binding| binding.upstream_notes()) {
            eprintln!("note: {note}");
        }
        let report = self.finish();
        super::print(&report.text(if as_json { Format::Json } else { Format::Human }))?;
        Ok(report.exit_code())
    }

    fn validate_path(&mut self, path: &Path) {
        if let Err(reason) = self.check_writers(path) {
            return self.add_file_problem(path, reason);
        }
        let result = if path.is_dir() { self.validate_directory(path) } else { self.validate_file(path) };
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.add_file_problem(path, "does not exist".to_owned())
            }
            Err(error) => self.add_file_problem(path, format!("cannot be read: {error}")),
            Ok(()) => {}
        }
    }

    /// Checks the ownership and mode of the installed bindings and their directory.
    fn check_writers(&self, path: &Path) -> Result<(), String> {
        let is_installed = path.parent() == Some(&self.bindings_dir);
        if !path.exists() || !is_installed && path != self.bindings_dir {
            return Ok(());
        }
        check_writers(&self.bindings_dir, "directory")?;
        if is_installed { check_writers(path, "file") } else { Ok(()) }
    }

    fn validate_directory(&mut self, path: &Path) -> io::Result<()> {
        let entries = path.read_dir()?.map(|entry| entry.map(|entry| entry.path()));
        let mut files: Vec<PathBuf> = entries.collect::<Result<_, _>>()?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        if files.is_empty() {
            self.add_file_problem(path, "the directory has no `*.toml`".to_owned());
        }
        for file in files {
            self.validate_path(&file);
        }
        Ok(())
    }

    fn validate_file(&mut self, path: &Path) -> io::Result<()> {
        let bytes = document::read_bounded(path)?;
        self.files += 1;
        let name = path.display().to_string();
        // Every binding has these fields, and no recipe does.
        if ["repository", "workload"].iter().any(|field| has_field(&bytes, field)) {
            parse_into(&name, &bytes, &mut self.bindings, &mut self.problems);
        } else {
            parse_into(&name, &bytes, &mut self.recipes, &mut self.problems);
        }
        Ok(())
    }

    fn add_file_problem(&mut self, path: &Path, message: String) {
        self.problems.push(Problem::of_file(path, message));
    }

    /// Runs the checks that involve several files, and builds the report.
    fn finish(mut self) -> Report {
        let bindings: Vec<&Document<Binding>> = self.bindings.iter().collect();
        if let Err(Problems(problems)) = check_together(&bindings) {
            self.problems.extend(problems);
        }
        let mut plans = Vec::new();
        for recipe in &self.recipes {
            let bindings = if self.is_pair { bindings.clone() } else { bindings_of(recipe, &self.bindings) };
            if !self.bindings.is_empty() && bindings.is_empty() {
                let mut findings = Findings::default();
                findings.add(&["target"], "none of the bindings is for this target");
                self.problems.extend(findings.in_file(recipe.name(), recipe.text()));
            }
            for binding in bindings {
                match admit(recipe, binding) {
                    Ok(plan) => plans.push(Admitted { target: plan.target().to_string(), plan: plan.id() }),
                    Err(Problems(problems)) => self.problems.extend(problems),
                }
            }
        }
        Report { valid: self.problems.is_empty(), files: self.files, plans, problems: self.problems }
    }
}

/// Selects the bindings of a recipe: the one with its name and those with the same repository and recipe path, or else
/// those that grant exactly what it requests.
fn bindings_of<'a>(recipe: &Document<Recipe>, bindings: &'a [Document<Binding>]) -> Vec<&'a Document<Binding>> {
    let source = |binding: &'a Document<Binding>| (&binding.repository.origin, &binding.repository.recipe_path);
    match bindings.iter().find(|binding| binding.target == recipe.target) {
        Some(named) => bindings.iter().filter(|binding| source(binding) == source(named)).collect(),
        None => bindings.iter().filter(|binding| admit(recipe, binding).is_ok()).collect(),
    }
}

fn parse_into<T: Strict>(name: &str, bytes: &[u8], documents: &mut Vec<Document<T>>, problems: &mut Vec<Problem>) {
    match Document::read(name, bytes) {
        Ok(document) => documents.push(document),
        Err(Problems(parse_problems)) => problems.extend(parse_problems),
    }
}
