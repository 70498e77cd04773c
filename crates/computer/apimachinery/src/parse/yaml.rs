//! YAML as the JSON that it stands for.
//!
//! Plain scalars mean what they mean to Kubernetes, which reads YAML 1.1: `yes` is true and `0777` is octal.
//! The work is linear in the length of the input, whatever is in it: nesting is bounded while it is read, and so is what
//! aliases repeat.
//!
//! Source: <https://yaml.org/type/>, and the resolution rules of `sigs.k8s.io/yaml`.

#[cfg(test)]
mod tests;
mod write;

pub use write::from_json;

use super::MAX_DEPTH;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;

/// How many times its own length a document may become by its aliases, at the least 64 KiB.
const MAX_GROWTH: usize = 4;
const MIN_ROOM: usize = 64 << 10;

/// The JSON text of the first document. Keys that are there twice are there twice in it, so that whoever reads the JSON
/// can name them.
///
/// # Errors
///
/// What is wrong, and in which line: `line 3: did not find expected ...`.
pub fn to_json(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "invalid UTF-8".to_owned())?;
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        anchors: HashMap::new(),
        room: text.len().saturating_mul(MAX_GROWTH).max(MIN_ROOM),
    };
    let node = loop {
        match reader.next()? {
            Event::StreamStart | Event::DocumentStart(_) => {}
            Event::StreamEnd | Event::DocumentEnd => break Rc::new(Node::Scalar("null".into())),
            event => break reader.node(event, 0)?,
        }
    };
    let mut json = String::with_capacity(text.len());
    node.write(&mut json);
    Ok(json)
}

/// A value, with every key in the order of the text.
enum Node {
    /// JSON text.
    Scalar(Cow<'static, str>),
    Sequence(Vec<Rc<Node>>),
    Mapping(Vec<(String, Rc<Node>)>),
}

impl Node {
    fn write(&self, json: &mut String) {
        match self {
            Self::Scalar(text) => json.push_str(text),
            Self::Sequence(items) => {
                json.push('[');
                for (index, item) in items.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    item.write(json);
                }
                json.push(']');
            }
            Self::Mapping(fields) => {
                json.push('{');
                for (index, (key, value)) in fields.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    json.push_str(key);
                    json.push(':');
                    value.write(json);
                }
                json.push('}');
            }
        }
    }

    /// Bytes of its JSON, and how deep it nests.
    fn measure(&self) -> (usize, usize) {
        let sum = |children: &mut dyn Iterator<Item = (usize, &Rc<Node>)>| {
            children.fold((2, 1), |(size, depth), (key, child)| {
                let (own, below) = child.measure();
                (size + key + own + 1, depth.max(below + 1))
            })
        };
        match self {
            Self::Scalar(text) => (text.len(), 0),
            Self::Sequence(items) => sum(&mut items.iter().map(|item| (0, item))),
            Self::Mapping(fields) => sum(&mut fields.iter().map(|(key, value)| (key.len() + 1, value))),
        }
    }
}

/// A node that an alias can repeat.
struct Anchored {
    node: Rc<Node>,
    size: usize,
    depth: usize,
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Anchored>,
    /// Bytes that aliases may still add.
    room: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.events.next() {
            Some(Ok((event, _))) => Ok(event),
            Some(Err(error)) => Err(said(&error)),
            None => Ok(Event::StreamEnd),
        }
    }

    /// The node that begins with `event`, inside `depth` others.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Rc<Node>, String> {
        let (anchor, node) = match event {
            Event::Alias(anchor) => {
                let repeated = self.anchors.get(&anchor).ok_or("an alias inside what it repeats")?;
                if depth + repeated.depth > MAX_DEPTH {
                    return Err("exceeded max depth".into());
                }
                self.room = self.room.checked_sub(repeated.size).ok_or("document contains excessive aliasing")?;
                return Ok(repeated.node.clone());
            }
            Event::Scalar(text, style, anchor, tag) => (anchor, Node::Scalar(scalar(&text, style, tag.as_deref())?)),
            _ if depth >= MAX_DEPTH => return Err("exceeded max depth".into()),
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        Event::SequenceEnd => break,
                        event => items.push(self.node(event, depth + 1)?),
                    }
                }
                (anchor, Node::Sequence(items))
            }
            Event::MappingStart(anchor, _) => (anchor, Node::Mapping(self.fields(depth + 1)?)),
            _ => return Err("did not find expected node content".into()),
        };
        let node = Rc::new(node);
        if anchor > 0 {
            let (size, depth) = node.measure();
            // Measuring what is inside other anchors again is work too.
            self.room = self.room.checked_sub(size / 8).ok_or("document contains excessive aliasing")?;
            self.anchors.insert(anchor, Anchored { node: node.clone(), size, depth });
        }
        Ok(node)
    }

    fn fields(&mut self, depth: usize) -> Result<Vec<(String, Rc<Node>)>, String> {
        let (mut fields, mut merged) = (Vec::new(), Vec::new());
        loop {
            let key = match self.next()? {
                Event::MappingEnd => break,
                event => event,
            };
            let merges = matches!(&key, Event::Scalar(text, ScalarStyle::Plain, _, None) if text == "<<");
            let key = match &*self.node(key, depth)? {
                Node::Scalar(text) if text.starts_with('"') => text.to_string(),
                Node::Scalar(text) => serde_json::Value::from(text.as_ref()).to_string(),
                Node::Sequence(_) | Node::Mapping(_) => return Err("a key is not a scalar".into()),
            };
            let event = self.next()?;
            let value = self.node(event, depth)?;
            if merges { merged.push(value) } else { fields.push((key, value)) }
        }
        if !merged.is_empty() {
            merge(&mut fields, &merged)?;
        }
        Ok(fields)
    }
}

/// Adds what `<<` names: the fields of a mapping, or of several, where there are none yet.
fn merge(fields: &mut Vec<(String, Rc<Node>)>, merged: &[Rc<Node>]) -> Result<(), String> {
    let mut known: std::collections::HashSet<String> = fields.iter().map(|(key, _)| key.clone()).collect();
    let mut sources: Vec<&Rc<Node>> = Vec::new();
    for value in merged {
        match &**value {
            Node::Sequence(items) => sources.extend(items),
            _ => sources.push(value),
        }
    }
    for source in sources {
        let Node::Mapping(more) = &**source else {
            return Err("map merge requires map or sequence of maps as the value".into());
        };
        fields.extend(more.iter().filter(|(key, _)| known.insert(key.clone())).cloned());
    }
    Ok(())
}

/// The JSON text of a scalar.
fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Cow<'static, str>, String> {
    let string = || Cow::Owned(serde_json::Value::from(text).to_string());
    let tag = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.as_str());
    let resolved = match tag {
        Some("str" | "binary") => None,
        None if style != ScalarStyle::Plain => None,
        _ => plain(text)?,
    };
    Ok(resolved.unwrap_or_else(string))
}

/// What a plain scalar is, if not a string.
fn plain(text: &str) -> Result<Option<Cow<'static, str>>, String> {
    Ok(Some(match text {
        "" | "~" | "null" | "Null" | "NULL" => "null".into(),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => "true".into(),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => "false".into(),
        _ => match text.strip_prefix(['+', '-']).unwrap_or(text) {
            ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN" => {
                return Err(format!("json: unsupported value: {text}"));
            }
            number if number.starts_with(|first: char| first.is_ascii_digit() || first == '.') => {
                return Ok(self::number(text));
            }
            _ => return Ok(None),
        },
    }))
}

fn number(text: &str) -> Option<Cow<'static, str>> {
    let plain = text.replace('_', "");
    let (sign, digits) = match plain.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", plain.strip_prefix('+').unwrap_or(&plain)),
    };
    let radix = |prefixes: [&str; 2], radix| {
        let digits = prefixes.iter().find_map(|prefix| digits.strip_prefix(prefix))?;
        (!digits.starts_with(['+', '-'])).then(|| u64::from_str_radix(digits, radix).ok()).flatten()
    };
    let whole = (radix(["0x", "0X"], 16))
        .or_else(|| radix(["0o", "0O"], 8))
        .or_else(|| radix(["0b", "0B"], 2))
        .or_else(|| if digits.len() > 1 { radix(["0", "0"], 8) } else { None })
        .or_else(|| digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok()).flatten());
    if let Some(whole) = whole {
        return Some(if whole == 0 { "0".into() } else { format!("{sign}{whole}").into() });
    }
    // Go's numbers have no other letters.
    if !digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'e' | b'E' | b'+' | b'-')) {
        return None;
    }
    let value: f64 = plain.parse().ok().filter(|value: &f64| value.is_finite())?;
    // A whole number is written without a fraction, as Go writes it.
    let whole = value.fract() == 0.0 && value.abs() < 1e21;
    Some(if whole { format!("{value:.0}").into() } else { serde_json::Value::from(value).to_string().into() })
}

fn said(error: &ScanError) -> String {
    format!("line {}: {}", error.marker().line(), error.info())
}
