//! Validates and merges cloud-configs, the YAML documents with which cloud-init sets up a VM.
//!
//! The user, the requester and the bidder each contribute to a VM's cloud-config. Only the keys that merging depends on
//! are validated. cloud-init interprets the others.

#[cfg(test)]
mod tests;
mod yaml;

use crate::Result;
use crate::error::{ensure, invalid};
use yaml::Node;

const HEADER: &str = "#cloud-config";
/// Leaves room for a bidder's additions to the 128 KiB that a request can hold.
const MAX_BYTES: usize = 256 << 10;
const LISTS: [&str; 5] = ["write_files", "runcmd", "bootcmd", "packages", "ssh_authorized_keys"];

/// A valid cloud-config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloudConfig(Node);

impl Default for CloudConfig {
    fn default() -> Self {
        Self(Node::Map(Vec::new()))
    }
}

impl CloudConfig {
    /// Parses user data. The error names the fault.
    pub fn parse(text: &str) -> Result<Self> {
        Self::read(text.trim_start_matches('\u{feff}'))
            .map_err(|error| invalid(format!("user_data is not a valid cloud-config: {error}")))
    }

    fn read(text: &str) -> Result<Self> {
        ensure!(text.len() <= MAX_BYTES, InvalidRequest, "it is larger than {} KiB", MAX_BYTES >> 10);
        ensure!(
            text.lines().next().map(str::trim_end) == Some(HEADER),
            InvalidRequest,
            "its first line must be {HEADER}; put the commands of a script under `runcmd:`"
        );
        // The YAML parser would treat this character as the end of the text.
        ensure!(!text.contains('\0'), InvalidRequest, "it contains a NUL character");
        let Some(mut root) = yaml::parse(text)?.filter(|root| !root.is_null()) else { return Ok(Self::default()) };
        let Node::Map(fields) = &mut root else {
            return Err(invalid("it must be a mapping, with keys such as `packages:` and `runcmd:`"));
        };
        fields.retain(|(key, value)| !(value.is_null() && LISTS.contains(&key.text().unwrap_or_default())));
        let config = Self(root);
        config.validate().map(|()| config)
    }

    fn validate(&self) -> Result<()> {
        for name in LISTS {
            let is_list = self.0.get(name).is_none_or(|value| matches!(value, Node::List(_)));
            ensure!(is_list, InvalidRequest, "{name} must be a list, with `- ` before each item");
        }
        for (index, file) in self.list("write_files").iter().enumerate() {
            let has_path = file.get("path").is_some_and(|path| !path.is_null() && path.text().is_some());
            ensure!(has_path, InvalidRequest, "write_files[{index}] needs a path");
            let is_text = file.get("content").is_none_or(|content| content.text().is_some());
            ensure!(is_text, InvalidRequest, "write_files[{index}].content must be text; start it with `|`");
        }
        // cloud-init runs none of the commands if one is malformed.
        for name in ["runcmd", "bootcmd"] {
            for (index, command) in self.list(name).iter().enumerate() {
                let is_command = !matches!(command, Node::Map(_)) && command.items().iter().all(|a| a.text().is_some());
                ensure!(
                    is_command,
                    InvalidRequest,
                    "{name}[{index}] must be text or a list of arguments; put a command that contains `: ` in quotes"
                );
            }
        }
        Ok(())
    }

    fn list(&self, name: &str) -> &[Node] {
        self.0.get(name).map_or(&[], Node::items)
    }

    /// Merges `later` into this configuration.
    ///
    /// Its files and users replace those with the same path or name, in place. Its `runcmd` is appended. Other lists are
    /// joined without duplicates, mappings are merged recursively, and any other value replaces the earlier one.
    pub fn merge(&mut self, later: Self) {
        merge("", &mut self.0, later.0);
    }

    /// Adds a file, or replaces the one with this path.
    pub fn add_file(&mut self, path: &str, mode: u32, content: impl AsRef<str>) {
        let fields = [("path", path), ("permissions", &format!("{mode:04o}")), ("content", content.as_ref())];
        let file = fields.map(|(name, value)| (Node::Plain(name.into()), Node::String(value.into())));
        self.merge(Self::with_item("write_files", Node::Map(file.into())));
    }

    /// Returns the content of the file with this path, as written in the configuration. An `encoding` is not applied.
    pub fn file(&self, path: &str) -> Option<&str> {
        let file = self.list("write_files").iter().rfind(|file| field(file, "path") == Some(path))?;
        Some(field(file, "content").unwrap_or_default())
    }

    /// Returns whether the configuration writes this file.
    pub fn has_file(&self, path: &str) -> bool {
        self.file(path).is_some()
    }

    /// Returns the paths of all files.
    pub fn file_paths(&self) -> impl Iterator<Item = &str> {
        self.list("write_files").iter().filter_map(|file| field(file, "path"))
    }

    /// Removes the packages with these names from `packages`, unless they ask for a version.
    pub fn remove_packages(&mut self, names: &[&str]) {
        let Node::Map(fields) = &mut self.0 else { return };
        fields.retain_mut(|(key, value)| match value {
            Node::List(packages) if key.text() == Some("packages") => {
                packages.retain(|package| !package.text().is_some_and(|name| names.contains(&name)));
                !packages.is_empty()
            }
            _ => true,
        });
    }

    /// Adds a command to the start of `runcmd`. No shell interprets its arguments.
    pub fn prepend_command(&mut self, arguments: &[&str]) {
        let later = std::mem::replace(self, Self::with_command(arguments));
        self.merge(later);
    }

    /// Adds a command to the end of `runcmd`. No shell interprets its arguments.
    pub fn append_command(&mut self, arguments: &[&str]) {
        self.merge(Self::with_command(arguments));
    }

    fn with_command(arguments: &[&str]) -> Self {
        Self::with_item("runcmd", Node::List(arguments.iter().map(|text| Node::String((*text).into())).collect()))
    }

    fn with_item(list: &str, item: Node) -> Self {
        Self(Node::Map(vec![(Node::Plain(list.into()), Node::List(vec![item]))]))
    }

    /// Returns the configuration as user data, without comments or aliases.
    pub fn render(&self) -> String {
        if *self == Self::default() {
            return format!("{HEADER}\n{{}}\n");
        }
        let mut text = HEADER.to_owned();
        yaml::write(&mut text, &self.0, 0);
        text + "\n"
    }
}

fn field<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.get(name)?.text()
}

/// Merges the value of the key `name`.
fn merge(name: &str, earlier: &mut Node, later: Node) {
    match (earlier, later) {
        (Node::Map(fields), Node::Map(additions)) => {
            let count = fields.len();
            for (key, value) in additions {
                match fields[..count].iter_mut().find(|(known, _)| known.text() == key.text()) {
                    Some((_, known)) => merge(key.text().unwrap_or_default(), known, value),
                    None => fields.push((key, value)),
                }
            }
        }
        (Node::List(items), Node::List(additions)) => {
            let count = items.len();
            for item in additions {
                match items[..count].iter_mut().rfind(|known| replaces(name, &item, known)) {
                    Some(known) => *known = item,
                    None => items.push(item),
                }
            }
        }
        (earlier, later) => *earlier = later,
    }
}

/// Returns whether an item of the list `name` takes the place of an earlier one.
fn replaces(name: &str, later: &Node, earlier: &Node) -> bool {
    fn user_name(user: &Node) -> Option<&str> {
        user.text().or_else(|| field(user, "name"))
    }
    match name {
        "runcmd" => false,
        "write_files" => {
            let appends = field(later, "append").is_some_and(|value| !["false", "False", "no"].contains(&value));
            !appends && field(later, "path") == field(earlier, "path")
        }
        "users" => user_name(later).is_some() && user_name(later) == user_name(earlier),
        _ => later == earlier || (later.text().is_some() && later.text() == earlier.text()),
    }
}
