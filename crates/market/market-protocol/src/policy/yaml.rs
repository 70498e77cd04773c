//! Parses workflow text. Every scalar is read as a string, and aliases are rejected.

use crate::Result;
use crate::error::{ensure, invalid};
use saphyr_parser::{Event, Parser, StrInput};
use serde_json::{Map, Value};

const MAX_DEPTH: usize = 16;

pub(super) fn parse(text: &str) -> Result<Value> {
    let mut parser = Parser::new_from_str(text);
    let document = next_value(&mut parser, 0)?.ok_or_else(|| invalid("the workflow is empty"))?;
    ensure!(next_value(&mut parser, 0)?.is_none(), InvalidRequest, "the workflow must be a single YAML document");
    Ok(document)
}

/// Returns the next value, or `None` at the end of the enclosing collection or stream.
fn next_value<'a>(parser: &mut Parser<'a, StrInput<'a>>, depth: usize) -> Result<Option<Value>> {
    ensure!(depth <= MAX_DEPTH, InvalidRequest, "the workflow is nested more than {MAX_DEPTH} levels deep");
    loop {
        let Some(event) = parser.next() else { return Ok(None) };
        match event.map_err(|error| invalid(format!("invalid YAML: {error}")))?.0 {
            Event::Scalar(text, ..) => return Ok(Some(text.into())),
            Event::SequenceStart(..) => {
                let mut items = Vec::new();
                while let Some(item) = next_value(parser, depth + 1)? {
                    items.push(item);
                }
                return Ok(Some(items.into()));
            }
            Event::MappingStart(..) => {
                let mut fields = Map::new();
                while let Some(key) = next_value(parser, depth + 1)? {
                    let key = key.as_str().ok_or_else(|| invalid("YAML keys must be strings"))?;
                    let value = next_value(parser, depth + 1)?.unwrap_or_default();
                    ensure!(fields.insert(key.into(), value).is_none(), InvalidRequest, "duplicate key {key:?}");
                }
                return Ok(Some(fields.into()));
            }
            Event::Alias(_) => return Err(invalid("YAML aliases are not supported")),
            Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
            _ => {}
        }
    }
}
