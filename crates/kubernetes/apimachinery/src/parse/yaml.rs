//! Converts between YAML and JSON.
//!
//! Plain scalars follow YAML 1.1, as in Kubernetes: `yes` is true and `0777` is octal. Nesting and alias expansion are
//! limited during parsing, so the cost is linear in the input size.
//!
//! Source: <https://yaml.org/type/>, and the resolution rules of `sigs.k8s.io/yaml`.

#[cfg(test)]
mod tests;
mod write;

pub use write::from_json;

use super::{MAX_DEPTH, MAX_STRICT_ERRORS};
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// Aliases may expand to this multiple of the input size, or to `MIN_ALIAS_BUDGET_BYTES` if that is larger.
const MAX_ALIAS_EXPANSION_FACTOR: usize = 4;
const MIN_ALIAS_BUDGET_BYTES: usize = 64 << 10;

/// Converts the first YAML document to JSON. Duplicate keys are preserved so that the JSON parser can report them.
///
/// # Errors
///
/// Fails on invalid YAML, with a message such as `line 3: did not find expected ...`.
pub fn to_json(bytes: &[u8]) -> Result<String, String> {
    let mut json = String::with_capacity(bytes.len());
    parse_document(bytes, None)?.write_json(&mut json);
    Ok(json)
}

/// Checks that no mapping in the first YAML document repeats a key.
///
/// # Errors
///
/// Lists the duplicate keys with their line numbers, or fails like [`to_json`].
pub fn check_unique_keys(bytes: &[u8]) -> Result<(), String> {
    let mut duplicate_errors = Vec::new();
    parse_document(bytes, Some(&mut duplicate_errors))?;
    if duplicate_errors.is_empty() {
        Ok(())
    } else {
        Err(format!("unmarshal errors:\n  {}", duplicate_errors.join("\n  ")))
    }
}

fn parse_document(bytes: &[u8], duplicate_errors: Option<&mut Vec<String>>) -> Result<Rc<Node>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "invalid UTF-8".to_owned())?;
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        line: 0,
        duplicate_errors,
        anchors: HashMap::new(),
        alias_budget_bytes: text.len().saturating_mul(MAX_ALIAS_EXPANSION_FACTOR).max(MIN_ALIAS_BUDGET_BYTES),
    };
    let node = loop {
        match reader.next()? {
            Event::StreamStart | Event::DocumentStart(_) => {}
            Event::StreamEnd | Event::DocumentEnd => break Rc::new(Node::Scalar("null".into())),
            event => break reader.parse_node(event, 0)?,
        }
    };
    Ok(node)
}

/// A YAML value. Mappings keep all keys in source order.
enum Node {
    /// JSON text.
    Scalar(Cow<'static, str>),
    Sequence(Vec<Rc<Node>>),
    Mapping(Vec<(String, Rc<Node>)>),
}

impl Node {
    fn write_json(&self, json: &mut String) {
        match self {
            Self::Scalar(text) => json.push_str(text),
            Self::Sequence(items) => {
                json.push('[');
                for (index, item) in items.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    item.write_json(json);
                }
                json.push(']');
            }
            Self::Mapping(fields) => {
                json.push('{');
                for (index, (key, value)) in fields.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    json.push_str(key);
                    json.push(':');
                    value.write_json(json);
                }
                json.push('}');
            }
        }
    }

    /// Returns the JSON size in bytes and the nesting depth.
    fn measure(&self) -> (usize, usize) {
        let measure_children = |children: &mut dyn Iterator<Item = (usize, &Rc<Node>)>| {
            // A collection adds two brackets, one comma per child and one level of nesting.
            children.fold((2, 1), |(size, depth), (key, child)| {
                let (child_size, child_depth) = child.measure();
                (size + key + child_size + 1, depth.max(child_depth + 1))
            })
        };
        match self {
            Self::Scalar(text) => (text.len(), 0),
            Self::Sequence(items) => measure_children(&mut items.iter().map(|item| (0, item))),
            Self::Mapping(fields) => measure_children(&mut fields.iter().map(|(key, value)| (key.len() + 1, value))),
        }
    }
}

/// An anchored node that aliases can refer to.
struct Anchored {
    node: Rc<Node>,
    size: usize,
    depth: usize,
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    line: usize,
    /// If set, receives a message for each duplicate key.
    duplicate_errors: Option<&'a mut Vec<String>>,
    anchors: HashMap<usize, Anchored>,
    /// Bytes that aliases may still add.
    alias_budget_bytes: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.events.next() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(format_scan_error(&error)),
            None => Ok(Event::StreamEnd),
        }
    }

    /// Parses the node that starts with `event`.
    fn parse_node(&mut self, event: Event<'a>, depth: usize) -> Result<Rc<Node>, String> {
        let (anchor, node) = match event {
            Event::Alias(anchor) => {
                let anchored = self.anchors.get(&anchor).ok_or("an alias refers to its own enclosing anchor")?;
                if depth + anchored.depth > MAX_DEPTH {
                    return Err("exceeded max depth".into());
                }
                self.alias_budget_bytes =
                    self.alias_budget_bytes.checked_sub(anchored.size).ok_or("document contains excessive aliasing")?;
                return Ok(anchored.node.clone());
            }
            Event::Scalar(text, style, anchor, tag) => {
                (anchor, Node::Scalar(scalar_to_json(&text, style, tag.as_deref())?))
            }
            _ if depth >= MAX_DEPTH => return Err("exceeded max depth".into()),
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        Event::SequenceEnd => break,
                        event => items.push(self.parse_node(event, depth + 1)?),
                    }
                }
                (anchor, Node::Sequence(items))
            }
            Event::MappingStart(anchor, _) => (anchor, Node::Mapping(self.parse_mapping(depth + 1)?)),
            _ => return Err("did not find expected node content".into()),
        };
        let node = Rc::new(node);
        if anchor > 0 {
            let (size, depth) = node.measure();
            // Nested anchors are measured repeatedly, so charge for that work.
            self.alias_budget_bytes =
                self.alias_budget_bytes.checked_sub(size / 8).ok_or("document contains excessive aliasing")?;
            self.anchors.insert(anchor, Anchored { node: node.clone(), size, depth });
        }
        Ok(node)
    }

    fn parse_mapping(&mut self, depth: usize) -> Result<Vec<(String, Rc<Node>)>, String> {
        let (mut fields, mut merge_sources) = (Vec::new(), Vec::new());
        let mut seen_keys = HashSet::new();
        loop {
            let key = match self.next()? {
                Event::MappingEnd => break,
                event => event,
            };
            let is_merge_key = matches!(&key, Event::Scalar(text, ScalarStyle::Plain, _, None) if text == "<<");
            let key = match &*self.parse_node(key, depth)? {
                Node::Scalar(text) if text.starts_with('"') => text.to_string(),
                Node::Scalar(text) => serde_json::Value::from(text.as_ref()).to_string(),
                Node::Sequence(_) | Node::Mapping(_) => return Err("a key is not a scalar".into()),
            };
            let event = self.next()?;
            if let Some(errors) = &mut self.duplicate_errors
                && !is_merge_key
                && !seen_keys.insert(key.clone())
                && errors.len() < MAX_STRICT_ERRORS
            {
                errors.push(format!("line {}: key {key} already set in map", self.line));
            }
            let value = self.parse_node(event, depth)?;
            if is_merge_key { merge_sources.push(value) } else { fields.push((key, value)) }
        }
        if !merge_sources.is_empty() {
            apply_merge_keys(&mut fields, &merge_sources)?;
        }
        Ok(fields)
    }
}

/// Applies `<<` merge keys. Existing fields take precedence.
fn apply_merge_keys(fields: &mut Vec<(String, Rc<Node>)>, merge_sources: &[Rc<Node>]) -> Result<(), String> {
    let mut seen: HashSet<String> = fields.iter().map(|(key, _)| key.clone()).collect();
    let mut sources: Vec<&Rc<Node>> = Vec::new();
    for value in merge_sources {
        match &**value {
            Node::Sequence(items) => sources.extend(items),
            _ => sources.push(value),
        }
    }
    for source in sources {
        let Node::Mapping(extra) = &**source else {
            return Err("map merge requires map or sequence of maps as the value".into());
        };
        fields.extend(extra.iter().filter(|(key, _)| seen.insert(key.clone())).cloned());
    }
    Ok(())
}

/// The JSON text of a scalar.
fn scalar_to_json(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Cow<'static, str>, String> {
    let string = || Cow::Owned(serde_json::Value::from(text).to_string());
    let tag = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.as_str());
    let resolved = match tag {
        Some("str" | "binary") => None,
        None if style != ScalarStyle::Plain => None,
        _ => resolve_plain_scalar(text)?,
    };
    Ok(resolved.unwrap_or_else(string))
}

/// Resolves a plain scalar to JSON, or returns `None` if it is a string.
fn resolve_plain_scalar(text: &str) -> Result<Option<Cow<'static, str>>, String> {
    Ok(Some(match text {
        "" | "~" | "null" | "Null" | "NULL" => "null".into(),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => "true".into(),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => "false".into(),
        _ => match text.strip_prefix(['+', '-']).unwrap_or(text) {
            ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN" => {
                return Err(format!("json: unsupported value: {text}"));
            }
            number if number.starts_with(|first: char| first.is_ascii_digit() || first == '.') => {
                return Ok(parse_number(text));
            }
            _ => return Ok(None),
        },
    }))
}

fn parse_number(text: &str) -> Option<Cow<'static, str>> {
    let without_underscores = text.replace('_', "");
    let (sign, digits) = match without_underscores.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", without_underscores.strip_prefix('+').unwrap_or(&without_underscores)),
    };
    let parse_prefixed = |prefixes: [&str; 2], radix| {
        let digits = prefixes.iter().find_map(|prefix| digits.strip_prefix(prefix))?;
        (!digits.starts_with(['+', '-'])).then(|| u64::from_str_radix(digits, radix).ok()).flatten()
    };
    let integer = (parse_prefixed(["0x", "0X"], 16))
        .or_else(|| parse_prefixed(["0o", "0O"], 8))
        .or_else(|| parse_prefixed(["0b", "0B"], 2))
        .or_else(|| if digits.len() > 1 { parse_prefixed(["0", "0"], 8) } else { None })
        .or_else(|| digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok()).flatten());
    if let Some(integer) = integer {
        return Some(if integer == 0 { "0".into() } else { format!("{sign}{integer}").into() });
    }
    // Go accepts no other characters in a number.
    if !digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'e' | b'E' | b'+' | b'-')) {
        return None;
    }
    let value: f64 = without_underscores.parse().ok().filter(|value: &f64| value.is_finite())?;
    // A whole number is written without a fraction, as Go writes it.
    let is_integer = value.fract() == 0.0 && value.abs() < 1e21;
    Some(if is_integer { format!("{value:.0}").into() } else { serde_json::Value::from(value).to_string().into() })
}

fn format_scan_error(error: &ScanError) -> String {
    format!("line {}: {}", error.marker().line(), error.info())
}
