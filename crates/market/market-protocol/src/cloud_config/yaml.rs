//! Reads and writes YAML without interpreting its scalars.
//!
//! cloud-init reads YAML 1.1, in which `0644` is an octal number and `yes` is a boolean. Unquoted scalars are therefore
//! written back exactly as they were read, so that merging two documents changes the meaning of neither.

use crate::Result;
use crate::error::{ensure, invalid};
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

const MAX_DEPTH: usize = 32;
/// The limit on the size of a document after its aliases are expanded.
const MAX_EXPANDED_BYTES: usize = 1 << 20;
/// The amount that each node adds to the expanded size, besides its text.
const NODE_BYTES: usize = 32;
/// YAML limits the length of a key that is not introduced by `?`.
const MAX_KEY_BYTES: usize = 160;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Node {
    /// An unquoted scalar, which can also be a number, a boolean or null.
    Plain(String),
    String(String),
    /// A scalar with a standard tag, such as `!!binary`.
    Tagged {
        tag: String,
        text: String,
    },
    List(Vec<Node>),
    /// The keys are scalars.
    Map(Vec<(Node, Node)>),
}

impl Node {
    /// Returns the text of a scalar.
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::String(text) | Self::Tagged { text, .. } => Some(text),
            Self::List(_) | Self::Map(_) => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Plain(text) if matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL"))
    }

    /// Returns a field of a mapping.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        let Self::Map(fields) = self else { return None };
        fields.iter().find(|(key, _)| key.text() == Some(name)).map(|(_, value)| value)
    }

    /// Returns the items of a list, or none for any other node.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    /// Returns the expanded size, and the depth of nesting.
    fn measure(&self) -> (usize, usize) {
        let add = |(size, depth): (usize, usize), child: &Self| {
            let (child_size, child_depth) = child.measure();
            (size + child_size, depth.max(child_depth + 1))
        };
        match self {
            Self::List(items) => items.iter().fold((NODE_BYTES, 0), add),
            Self::Map(fields) => fields.iter().flat_map(|(key, value)| [key, value]).fold((NODE_BYTES, 0), add),
            scalar => (NODE_BYTES + scalar.text().map_or(0, str::len), 0),
        }
    }
}

/// Parses one document. Returns `None` if the text has only comments.
pub(super) fn parse(text: &str) -> Result<Option<Node>> {
    let mut reader = Reader { parser: Parser::new_from_str(text), anchors: BTreeMap::new(), size: 0 };
    let Some(document) = reader.next_node(0)? else { return Ok(None) };
    ensure!(reader.next_node(0)?.is_none(), InvalidRequest, "it has more than one YAML document");
    Ok(Some(document))
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    size: usize,
}

impl Reader<'_> {
    /// Returns the next node, or `None` at the end of the enclosing collection or stream.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>> {
        check_depth(depth)?;
        let (node, anchor) = loop {
            let Some(event) = self.parser.next() else { return Ok(None) };
            let (event, span) = event.map_err(|error| invalid(format!("invalid YAML: {error}")))?;
            let line = span.start.line();
            match event {
                Event::Scalar(text, style, anchor, tag) => {
                    self.count(NODE_BYTES + text.len())?;
                    let text = text.into_owned();
                    let node = match tag {
                        Some(tag) if tag.is_yaml_core_schema() && matches!(&*tag.suffix, "binary" | "str") => {
                            Node::Tagged { tag: tag.suffix.clone(), text }
                        }
                        Some(_) => return Err(invalid(format!("line {line} has an unsupported YAML tag"))),
                        None if style == ScalarStyle::Plain && !text.contains(needs_escape) => Node::Plain(text),
                        None => Node::String(text),
                    };
                    break (node, anchor);
                }
                Event::SequenceStart(anchor, _) => break (self.list(depth)?, anchor),
                Event::MappingStart(anchor, _) => break (self.map(depth, line)?, anchor),
                Event::Alias(anchor) => {
                    let node = self.anchors.get(&anchor).cloned();
                    let node = node.ok_or_else(|| invalid(format!("the alias in line {line} refers to itself")))?;
                    let (size, height) = node.measure();
                    check_depth(depth + height)?;
                    self.count(size)?;
                    return Ok(Some(node));
                }
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
                _ => {}
            }
        };
        if anchor != 0 {
            self.count(node.measure().0)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn list(&mut self, depth: usize) -> Result<Node> {
        self.count(NODE_BYTES)?;
        let mut items = Vec::new();
        while let Some(item) = self.next_node(depth + 1)? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn map(&mut self, depth: usize, line: usize) -> Result<Node> {
        self.count(NODE_BYTES)?;
        let mut fields = Vec::new();
        let mut names = BTreeSet::new();
        let mut inherited = Vec::new();
        while let Some(key) = self.next_node(depth + 1)? {
            let name = key.text().filter(|name| (1..=MAX_KEY_BYTES).contains(&name.len())).ok_or_else(|| {
                invalid(format!("the keys of the mapping in line {line} must be text of 1 to {MAX_KEY_BYTES} bytes"))
            })?;
            ensure!(
                names.insert(name.to_owned()),
                InvalidRequest,
                "the mapping in line {line} repeats the key {name:?}"
            );
            let value = self.next_node(depth + 1)?.unwrap_or(Node::Plain(String::new()));
            match value {
                Node::List(sources) if key == Node::Plain("<<".into()) => inherited = sources,
                source if key == Node::Plain("<<".into()) => inherited = vec![source],
                value => fields.push((key, value)),
            }
        }
        // The merge key `<<` copies the fields of other mappings, unless this mapping sets them.
        for source in inherited {
            let Node::Map(source) = source else {
                return Err(invalid(format!("`<<` in the mapping in line {line} must refer to mappings")));
            };
            fields.extend(source.into_iter().filter(|(key, _)| names.insert(key.text().unwrap_or_default().into())));
        }
        Ok(Node::Map(fields))
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.size += bytes;
        ensure!(self.size <= MAX_EXPANDED_BYTES, InvalidRequest, "it has too many YAML nodes or aliases");
        Ok(())
    }
}

fn check_depth(depth: usize) -> Result<()> {
    ensure!(depth <= MAX_DEPTH, InvalidRequest, "it is nested more than {MAX_DEPTH} levels deep");
    Ok(())
}

/// Returns whether YAML 1.1 forbids the character in a scalar, or treats it as a line break.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Appends a node in block style, after a key, a dash or a comment line. `indent` is the indentation of its children.
pub(super) fn write(output: &mut String, node: &Node, indent: usize) {
    let new_line = |output: &mut String| {
        output.push('\n');
        output.extend(std::iter::repeat_n(' ', indent));
    };
    match node {
        Node::List(items) if !items.is_empty() => {
            for item in items {
                new_line(output);
                output.push('-');
                write(output, item, indent + 2);
            }
        }
        Node::Map(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                new_line(output);
                write_inline(output, key);
                output.push(':');
                write(output, value, indent + 2);
            }
        }
        node => {
            output.push(' ');
            write_inline(output, node);
        }
    }
}

/// Appends a scalar or an empty collection.
fn write_inline(output: &mut String, node: &Node) {
    match node {
        Node::Plain(text) if text.is_empty() => output.push('~'),
        Node::Plain(text) if is_block_indicator(text) => write_quoted(output, text),
        Node::Plain(text) => output.push_str(text),
        Node::String(text) => write_quoted(output, text),
        Node::Tagged { tag, text } => {
            output.extend(["!!", tag, " "]);
            write_quoted(output, text);
        }
        Node::List(_) => output.push_str("[]"),
        Node::Map(_) => output.push_str("{}"),
    }
}

/// Returns whether a scalar that is plain in `[a, -]` or `{a: b:}` would be read as syntax in block style.
fn is_block_indicator(text: &str) -> bool {
    text.ends_with(':')
        || matches!(text, "-" | "?")
        || ["---", "... ", "|", ">"].iter().any(|prefix| text.starts_with(prefix))
}

fn write_quoted(output: &mut String, text: &str) {
    output.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => output.extend(['\\', character]),
            '\n' => output.push_str("\\n"),
            _ if needs_escape(character) => drop(write!(output, "\\u{:04x}", u32::from(character))),
            _ => output.push(character),
        }
    }
    output.push('"');
}
