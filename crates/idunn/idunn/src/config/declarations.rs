//! The files in which a project declares how it is deployed elsewhere: `Procfile`, `app.json` and `package.json`.
//!
//! Only `idunn init` translates them. It records a digest of each in a comment of the recipe, so that a later change can
//! be reported. Older versions of Idunn accept a comment, but would refuse a new field.

use idunn_runtime::Digest;
use serde_json::{Map, Value};

/// The names of the files.
pub(crate) const FILES: [&str; 3] = ["Procfile", "app.json", "package.json"];

/// The fields of `app.json` that only describe the project.
pub(crate) const DESCRIPTIVE_FIELDS: [&str; 8] =
    ["$schema", "name", "description", "keywords", "website", "repository", "logo", "success_url"];

/// The scripts of `package.json` that no deployment depends on, also with a suffix as in `test:unit`.
const DEVELOPMENT_SCRIPTS: [&str; 7] = ["dev", "format", "lint", "preview", "test", "typecheck", "watch"];

/// Returns the recipe's comment for a file with this content, or `None` if the file declares nothing.
pub(crate) fn comment(file: &str, content: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(content);
    let declarations = normalize(file, text.trim_start_matches('\u{feff}'));
    if declarations.is_empty() {
        return None;
    }
    Some(format!("{}{}", comment_prefix(file), &Digest::of(declarations).hex()[..12]))
}

fn comment_prefix(file: &str) -> String {
    format!("# reviewed: {file} ")
}

/// Returns a warning if `content` declares something other than the recipe records. A missing file is empty.
pub(crate) fn change_warning(recipe: &str, file: &str, content: &[u8]) -> Option<String> {
    let prefix = comment_prefix(file);
    let recorded: Vec<&str> = recipe.lines().map(str::trim).filter(|line| line.starts_with(&prefix)).collect();
    let subject = if file == "package.json" { "the scripts and engines of package.json" } else { file };
    match (comment(file, content), recorded.first()) {
        (None, None) => None,
        (Some(current), _) if recorded.contains(&current.as_str()) => None,
        (Some(current), None) => Some(format!(
            "Idunn follows only the recipe, which may lack a part of {subject}: compare them, then add the line \
             `{current}` to the recipe"
        )),
        (Some(current), Some(old)) => Some(format!(
            "{subject} changed after the recipe was written, and Idunn follows only the recipe: update it, then \
             replace its line `{old}` with `{current}`"
        )),
        (None, Some(old)) => Some(format!(
            "the recipe still follows {subject}, which the project no longer has: update it, then remove its line \
             `{old}`"
        )),
    }
}

/// Returns the part of a file that affects a deployment, without its formatting. Recipes hold digests of the result, so
/// it must not change for a given text.
fn normalize(file: &str, text: &str) -> String {
    if file == "Procfile" {
        let lines = text.split(['\r', '\n']).map(str::trim);
        let mut commands: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        commands.sort_unstable();
        return commands.join("\n");
    }
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(text) else { return text.trim().to_owned() };
    if file == "app.json" {
        fields.retain(|name, _| !DESCRIPTIVE_FIELDS.contains(&name.as_str()));
    } else {
        if let Some(Value::Object(scripts)) = fields.get_mut("scripts") {
            scripts.retain(|name, _| !DEVELOPMENT_SCRIPTS.contains(&name.split(':').next().unwrap_or_default()));
        }
        fields.retain(|name, value| {
            matches!(name.as_str(), "scripts" | "engines") && value.as_object().is_some_and(|table| !table.is_empty())
        });
    }
    if fields.is_empty() {
        return String::new();
    }
    let mut declarations = Value::Object(fields);
    declarations.sort_all_objects();
    declarations.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_changes_that_affect_a_deployment() {
        let package = r#"{"version": "1", "scripts": {"start": "a", "build": "b"}}"#;
        for (file, old, new, expected) in [
            ("Procfile", "web: a\nmail: b\n", "\u{feff}# note\r\nmail: b\r\nweb: a", None),
            ("Procfile", "web: a\nmail: b\n", "web: a\n", Some("Procfile changed")),
            ("Procfile", "", "web: a\n", Some("add the line `# reviewed: Procfile ")),
            ("Procfile", "web: a\n", "", Some("remove its line")),
            ("app.json", r#"{"name": "a"}"#, r#"{"name": "b"}"#, None),
            ("app.json", r#"{"cron": []}"#, r#"{"cron": [1]}"#, Some("app.json changed")),
            ("app.json", r#"{"cron": []}"#, "{", Some("app.json changed")),
            ("package.json", package, r#"{"scripts": {"test:unit": "c", "build": "b", "start": "a"}}"#, None),
            ("package.json", package, r#"{"scripts": {"start": "c", "build": "b"}}"#, Some("package.json changed")),
            ("package.json", "{}", r#"{"engines": {"node": "22"}}"#, Some("add the line")),
        ] {
            let recipe = comment(file, old.as_bytes()).unwrap_or_default();
            match (change_warning(&recipe, file, new.as_bytes()), expected) {
                (Some(warning), Some(expected)) => assert!(warning.contains(expected), "{warning}"),
                (warning, expected) => assert_eq!(warning.as_deref(), expected, "{new}"),
            }
        }
    }

    #[test]
    fn the_digests_in_existing_recipes_stay_valid() {
        assert_eq!(comment("Procfile", b"web: a\n").unwrap(), "# reviewed: Procfile 60b938ed7789");
        let package = br#"{"scripts": {"start": "a"}, "engines": {"node": "22"}}"#;
        assert_eq!(comment("package.json", package).unwrap(), "# reviewed: package.json b9fce61d4aab");
    }
}
