//! `idunn validate`: reads recipes and bindings offline, and says everything that is wrong with them.

#[cfg(test)]
mod tests;

use crate::admission::admit;
use crate::binding::{Binding, check_together};
use crate::bindings::check_writers;
use crate::declaration::Recipe;
use crate::document::{self, Document, Findings, Problem, Problems, Strict, has_field};
use idunn_runtime::Digest;
use serde::Serialize;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

/// How the answer is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// For people.
    #[default]
    Human,
    /// For programs.
    Json,
}

/// What came of it.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Whether there is nothing wrong.
    pub valid: bool,
    /// How many files were read.
    pub files: usize,
    /// What would be deployed: each recipe that a binding admits.
    pub plans: Vec<Admitted>,
    /// Everything that is wrong.
    pub problems: Vec<Problem>,
}

/// A recipe that a binding admits.
#[derive(Debug, Serialize)]
pub struct Admitted {
    /// The target of both.
    pub target: String,
    /// The plan they make.
    pub plan: Digest,
}

/// Reads the files, or the `*.toml` of directories, and compares recipes with the bindings of their targets and
/// bindings with each other. Those in the directory `installed` must be safe from others, too. Nothing else is opened.
#[must_use]
pub fn validate(paths: &[PathBuf], installed: &Path) -> Report {
    let mut found = Found { installed: installed.to_owned(), ..Found::default() };
    for path in paths {
        found.path(path);
    }
    found.compare()
}

impl Report {
    /// 0 when everything is right, 1 when something is wrong.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        u8::from(!self.valid)
    }

    /// What is printed.
    #[must_use]
    pub fn text(&self, format: Format) -> String {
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
            many => writeln!(text, "{files}, {many} problems"),
        };
        text
    }
}

#[derive(Default)]
struct Found {
    installed: PathBuf,
    files: usize,
    recipes: Vec<Document<Recipe>>,
    bindings: Vec<Document<Binding>>,
    problems: Vec<Problem>,
}

impl Found {
    fn path(&mut self, path: &Path) {
        if let Err(why) = self.check_writers(path) {
            return self.whole(path, why);
        }
        let result = if path.is_dir() { self.directory(path) } else { self.file(path) };
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.whole(path, "is not there".to_owned()),
            Err(error) => self.whole(path, format!("cannot be read: {error}")),
            Ok(()) => {}
        }
    }

    /// Whether a binding that counts on this host, or the directory of all, can be believed.
    fn check_writers(&self, path: &Path) -> Result<(), String> {
        let is_one = path.parent() == Some(&self.installed);
        if !path.exists() || !is_one && path != self.installed {
            return Ok(());
        }
        check_writers(&self.installed, "directory")?;
        if is_one { check_writers(path, "file") } else { Ok(()) }
    }

    fn directory(&mut self, path: &Path) -> io::Result<()> {
        let entries = path.read_dir()?.map(|entry| entry.map(|entry| entry.path()));
        let mut files: Vec<PathBuf> = entries.collect::<Result<_, _>>()?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        if files.is_empty() {
            self.whole(path, "the directory has no `*.toml`".to_owned());
        }
        for file in files {
            self.path(&file);
        }
        Ok(())
    }

    fn file(&mut self, path: &Path) -> io::Result<()> {
        let bytes = document::contents(path)?;
        self.files += 1;
        let name = path.display().to_string();
        // No recipe has these, and no binding is without them.
        if ["repository", "workload"].iter().any(|field| has_field(&bytes, field)) {
            read(&name, &bytes, &mut self.bindings, &mut self.problems);
        } else {
            read(&name, &bytes, &mut self.recipes, &mut self.problems);
        }
        Ok(())
    }

    fn whole(&mut self, path: &Path, message: String) {
        self.problems.push(Problem::of_file(path, message));
    }

    fn compare(mut self) -> Report {
        let bindings: Vec<&Document<Binding>> = self.bindings.iter().collect();
        if let Err(Problems(problems)) = check_together(&bindings) {
            self.problems.extend(problems);
        }
        let mut plans = Vec::new();
        for recipe in &self.recipes {
            if !self.bindings.is_empty() && !self.bindings.iter().any(|binding| binding.target == recipe.target) {
                let mut findings = Findings::default();
                findings.add(&["target"], "none of the bindings is for this target");
                self.problems.extend(findings.in_file(recipe.name(), recipe.text()));
            }
            for binding in self.bindings.iter().filter(|binding| binding.target == recipe.target) {
                match admit(recipe, binding) {
                    Ok(plan) => plans.push(Admitted { target: plan.target().to_string(), plan: plan.id() }),
                    Err(Problems(problems)) => self.problems.extend(problems),
                }
            }
        }
        Report { valid: self.problems.is_empty(), files: self.files, plans, problems: self.problems }
    }
}

fn read<T: Strict>(name: &str, bytes: &[u8], into: &mut Vec<Document<T>>, problems: &mut Vec<Problem>) {
    match Document::read(name, bytes) {
        Ok(document) => into.push(document),
        Err(Problems(found)) => problems.extend(found),
    }
}
