//! Recognizes static sites, and refuses to publish a directory that looks like a program's source.

use super::node::{build_script, depends_on, npm_build_commands, read_package};
use super::recipe::split_words;
use super::{CommandError, Project, Result, git, toml_array, toml_string};
use crate::config::document::text::RelativePath;
use serde_json::Value;

const SITE_ROOTS: [&str; 6] = ["public", "dist", "site", "www", "docs", "."];

/// The programs of site generators, and their output directories.
const GENERATORS: [(&str, &str); 5] =
    [("vite", "dist"), ("astro", "dist"), ("parcel", "dist"), ("react-scripts", "build"), ("eleventy", "_site")];

/// The lower-case extensions and names of files that browsers do not load: source code, data and credentials.
const PRIVATE_EXTENSIONS: [&str; 24] = [
    "c", "cc", "cpp", "cs", "db", "env", "ex", "go", "java", "jsx", "key", "kt", "pem", "php", "pl", "py", "rb", "rs",
    "sh", "sql", "sqlite", "sqlite3", "tsx", "vue",
];
const PRIVATE_NAMES: [&str; 8] =
    ["package.json", "server.js", "server.mjs", "dockerfile", "gemfile", "procfile", ".npmrc", ".htpasswd"];

/// A static site in a project.
pub(super) struct Site {
    build_commands: Vec<&'static str>,
    /// The published directory, relative to the project.
    directory: String,
    /// Whether the site routes in the browser.
    is_single_page: bool,
}

impl Site {
    /// Returns the site in a directory that the user named.
    pub(super) fn named(project: &Project, directory: &RelativePath) -> Result<Self> {
        let package = read_package(&project.directory)?;
        let has_build = build_script(&package).is_string();
        if !has_build && !project.directory.join(directory.as_str()).is_dir() {
            let project = project.directory.display();
            return Err(CommandError::Other(format!("{project} has no directory {directory}, and no `build` script")));
        }
        let build_commands = if has_build { npm_build_commands(&project.directory, &package) } else { Vec::new() };
        Ok(Self { build_commands, directory: directory.to_string(), is_single_page: is_single_page(&package) })
    }

    /// Recognizes a package whose `build` script produces a site, and that has no server of its own.
    pub(super) fn detect_built(project: &Project) -> Result<Option<Self>> {
        let package = read_package(&project.directory)?;
        let exists = |name: &str| project.directory.join(name).is_file();
        let build = build_script(&package);
        let start = &package["scripts"]["start"];
        // A generator's `start` script is a development server.
        let has_server =
            start.is_string() && generator_output(start).is_none() || exists("server.js") || exists("server.mjs");
        let output = if depends_on(&package, "@sveltejs/kit") {
            depends_on(&package, "@sveltejs/adapter-static").then_some("build")
        } else {
            let generated = generator_output(build).or(generator_output(&package["scripts"]["build"]));
            generated.or(exists("index.html").then_some("dist"))
        };
        Ok(output.filter(|_| build.is_string() && !has_server).map(|output| Self {
            build_commands: npm_build_commands(&project.directory, &package),
            directory: output.to_owned(),
            is_single_page: is_single_page(&package),
        }))
    }

    /// Recognizes a committed directory with an `index.html`.
    pub(super) fn detect_committed(project: &Project) -> Result<Option<Self>> {
        let has_index = |root: &&str| project.directory.join(root).join("index.html").is_file();
        let Some(root) = SITE_ROOTS.into_iter().find(has_index) else { return Ok(None) };
        let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", root];
        let files = git(&project.directory, &list, "repair the repository")?;
        if let Some(file) = files.split('\0').find(|file| looks_private(file)) {
            return Err(CommandError::Other(format!(
                "`{root}` in {} has an index.html, but a site would also publish {file:?}. For a program, name its \
                 directory or give the command, as in `idunn init api` or `idunn init -- python3 serve.py`; to publish \
                 every file, pass `--site {root}`",
                project.directory.display()
            )));
        }
        Ok(Some(Self { build_commands: Vec::new(), directory: root.to_owned(), is_single_page: false }))
    }

    /// Returns the commands of the recipe.
    pub(super) fn commands(&self) -> Vec<Vec<String>> {
        self.build_commands.iter().copied().map(split_words).collect()
    }

    /// Returns the lines of the recipe.
    pub(super) fn recipe_lines(&self, project: &Project) -> Vec<String> {
        let mut lines = vec!["static_release.artifact = \"www\"".to_owned()];
        if !self.build_commands.is_empty() {
            lines.push("static_release.keep_previous = [\"assets\"]".to_owned());
        }
        if self.is_single_page {
            lines.push("static_release.fallback = \"index.html\"".to_owned());
        }
        for (index, command) in self.build_commands.iter().enumerate() {
            lines.push(format!("\n[[steps]]\nid = \"build-{}\"\nrunner = \"build\"", index + 1));
            lines.push(format!("argv = {}", toml_array(command.split(' '))));
            lines.extend(project.subdirectory.iter().map(|path| format!("working_directory = {}", toml_string(path))));
        }
        lines.push("\n[[artifacts]]\nid = \"www\"".to_owned());
        lines.push(match self.build_commands.is_empty() {
            true => "source_kind = \"worktree-tree\"".to_owned(),
            false => "source_kind = \"runner-output\"\nrunner = \"build\"".to_owned(),
        });
        lines.push(format!("source = {}\ndestination = \"www\"", toml_string(project.in_repository(&self.directory))));
        lines
    }
}

/// Returns the output directory of the generator that a script runs.
fn generator_output(script: &Value) -> Option<&'static str> {
    let words = script.as_str()?.split_whitespace();
    words.into_iter().find_map(|word| GENERATORS.iter().find(|(name, _)| *name == word)).map(|(_, output)| *output)
}

/// Vite and `react-scripts` build applications that route in the browser. SvelteKit uses Vite, but writes every page.
fn is_single_page(package: &Value) -> bool {
    let scripts = [build_script(package), &package["scripts"]["build"]];
    let mut words = scripts.into_iter().filter_map(Value::as_str).flat_map(str::split_whitespace);
    words.any(|word| matches!(word, "vite" | "react-scripts")) && !depends_on(package, "@sveltejs/kit")
}

fn looks_private(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    PRIVATE_NAMES.contains(&name.as_str())
        || name.starts_with(".env.")
        || name.rsplit_once('.').is_some_and(|(_, extension)| PRIVATE_EXTENSIONS.contains(&extension))
}
