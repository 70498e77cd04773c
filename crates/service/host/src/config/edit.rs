//! Changes the keys of a configuration file, and keeps its other lines and comments.

use crate::error::{Error, Result};
use clap::{Arg, Command};
use std::path::Path;
use toml::de::{DeTable, DeValue};
use toml_edit::{DocumentMut, Item, Value};

/// The new value of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub(crate) key: String,
    values: Vec<String>,
}

impl Setting {
    /// Creates a setting. A switch has no values.
    pub fn new(key: &str, values: Vec<String>) -> Self {
        Self { key: key.to_owned(), values }
    }

    /// The name of the flag.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The values of the flag.
    pub fn values(&self) -> &[String] {
        &self.values
    }

    fn toml_value(&self) -> Value {
        match &self.values[..] {
            [] => true.into(),
            [value] => value.into(),
            values => values.iter().collect(),
        }
    }

    /// Returns this setting with each relative path joined to `base`, unless `keep` accepts the path.
    pub(crate) fn resolve_paths(&self, flags: &Command, base: &Path, keep: impl Fn(&Path) -> bool) -> Self {
        let Some(flag) = flags.get_arguments().find(|flag| flag.get_long() == Some(&self.key)) else {
            return self.clone();
        };
        let resolve = |value: &String| resolve_path(flag, value, base, &keep).unwrap_or_else(|| value.clone());
        Self::new(&self.key, self.values.iter().map(resolve).collect())
    }
}

/// Returns a value of `flag` with its relative path joined to `base`. The name of the value shows whether it has one.
pub fn with_absolute_path(flag: &Arg, value: &str, base: &Path) -> String {
    resolve_path(flag, value, base, |_| false).unwrap_or_else(|| value.to_owned())
}

fn resolve_path(flag: &Arg, value: &str, base: &Path, keep: impl Fn(&Path) -> bool) -> Option<String> {
    let value_name = flag.get_value_names().and_then(<[_]>::first)?.as_str();
    let can_be = |kind| value_name.split('|').any(|alternative| alternative == kind);
    let (prefix, path) = match value.find('=') {
        Some(separator) if value_name.ends_with("=FILE") => value.split_at(separator + 1),
        _ if can_be("URL") && value.contains("://") => return None,
        _ if can_be("NAME") && !base.join(value).exists() => return None,
        // The other PATH is one in OpenBao's API.
        _ if can_be("FILE") || can_be("DIR") || flag.get_long() == Some("kernel") => ("", value),
        _ => return None,
    };
    let path = Some(Path::new(path)).filter(|path| path.is_relative() && !keep(path))?;
    Some(format!("{prefix}{}", std::path::absolute(base.join(path)).ok()?.display()))
}

/// Returns the settings that change the relative paths in `content` to start at `base`, unless `keep` accepts them.
pub(crate) fn relocate(content: &[u8], flags: &Command, base: &Path, keep: impl Fn(&Path) -> bool) -> Vec<Setting> {
    let Some(table) = parse(content).map(|(_, table)| table) else { return Vec::new() };
    let text = |value: &DeValue<'_>| value.as_str().map(str::to_owned);
    let mut changed = Vec::new();
    for (key, value) in &table {
        let values = match value.get_ref() {
            DeValue::Array(items) => items.iter().map(|item| text(item.get_ref())).collect(),
            value => text(value).map(|value| vec![value]),
        };
        let Some(setting) = values.map(|values| Setting::new(key.get_ref(), values)) else { continue };
        changed.extend(Some(setting.resolve_paths(flags, base, &keep)).filter(|resolved| *resolved != setting));
    }
    changed
}

/// Replaces the value of each setting's key in the content of the file `path`, or appends the key.
pub(crate) fn apply(path: &Path, content: Vec<u8>, settings: &[Setting]) -> Result<Vec<u8>> {
    if settings.is_empty() {
        return Ok(content);
    }
    let invalid = || Error::Refused(format!("{} is not valid TOML; fix it before you add flags", path.display()));
    let text = String::from_utf8(content).map_err(|_| invalid())?;
    let mut document: DocumentMut = text.parse().map_err(|_| invalid())?;
    for setting in settings {
        let mut value = setting.toml_value();
        if let Some(Item::Value(previous)) = document.get(&setting.key) {
            // The decor has the comment after the value.
            value.decor_mut().clone_from(previous.decor());
        }
        document[&setting.key] = Item::Value(value);
    }
    Ok(document.to_string().into_bytes())
}

pub(crate) fn parse(content: &[u8]) -> Option<(&str, DeTable<'_>)> {
    let text = std::str::from_utf8(content).ok()?.trim_start_matches('\u{feff}');
    Some((text, DeTable::parse(text).ok()?.into_inner()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(key: &str, values: &[&str]) -> Setting {
        Setting::new(key, values.iter().map(ToString::to_string).collect())
    }

    fn edit(content: &str, settings: &[Setting]) -> String {
        String::from_utf8(apply(Path::new("a.toml"), content.into(), settings).unwrap()).unwrap()
    }

    #[test]
    fn settings_replace_values_and_keep_comments() {
        let settings = [setting("name", &["x"]), setting("switch", &[]), setting("list", &["a\"\\", "b"])];
        let edited = edit("\u{feff}# top\nname = [\n 'a',\n] # names\nhold = 5", &settings);
        let expected = "# top\nname = \"x\" # names\nhold = 5\nswitch = true\nlist = ['a\"\\', \"b\"]\n";
        assert_eq!(edited, expected);
        assert_eq!(edit(&edited, &settings), edited);
        let error = apply(Path::new("a.toml"), "[".into(), &settings).unwrap_err();
        assert!(error.to_string().starts_with("a.toml is not valid TOML"), "{error}");
    }

    #[test]
    fn only_relative_paths_are_relocated() {
        let names =
            [("key", "FILE"), ("ca", "HOST=FILE"), ("to", "URL|DIR"), ("policy", "NAME|FILE"), ("name", "NAME")];
        let flags = Command::new("serve").args(names.map(|(key, name)| Arg::new(key).long(key).value_name(name)));
        let content = "key = ['a', '/b', 'kept']\nca = 'h=./c'\nto = ['s3://b', 'd']\npolicy = 'open'\nname = 'n'";
        let mut settings = relocate(content.as_bytes(), &flags, Path::new("/base"), |path| path == Path::new("kept"));
        settings.sort_by(|left, right| left.key.cmp(&right.key));
        let expected = [
            setting("ca", &["h=/base/c"]),
            setting("key", &["/base/a", "/b", "kept"]),
            setting("to", &["s3://b", "/base/d"]),
        ];
        assert_eq!(settings, expected);
    }
}
