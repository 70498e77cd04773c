//! Parses function signatures such as `(list(A)).indexOf(A) -> int`.

use super::{Kind, Opaque, Type};

/// The name, parameter types and result type of an overload.
#[derive(Clone, Debug)]
pub(crate) struct Signature {
    pub(crate) name: &'static str,
    /// Whether the first parameter is the receiver.
    pub(crate) is_method: bool,
    pub(crate) parameters: Vec<Type>,
    pub(crate) result: Type,
}

impl Signature {
    /// Reads `(receiver).name(parameters) -> result`, where the receiver may be missing.
    pub(crate) fn parse(text: &'static str) -> Option<Self> {
        let (call, result) = text.split_once(" -> ")?;
        let (receiver, call) = match call.strip_prefix('(') {
            Some(rest) => rest.split_once(").").map(|(receiver, call)| (Some(receiver), call))?,
            None => (None, call),
        };
        let (name, parameters) = call.strip_suffix(')')?.split_once('(')?;
        let parameters = receiver.into_iter().chain(split_parameters(parameters));
        Some(Self {
            name,
            is_method: receiver.is_some(),
            parameters: parameters.map(parse_type).collect::<Option<_>>()?,
            result: parse_type(result)?,
        })
    }
}

/// Splits at the commas that are not inside brackets.
fn split_parameters(text: &str) -> Vec<&str> {
    let mut depth = 0;
    let parts = text.split(|c| {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        c == ',' && depth == 0
    });
    parts.map(str::trim).filter(|part| !part.is_empty()).collect()
}

fn parse_type(text: &str) -> Option<Type> {
    if let Some((outer, inner)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        let inner = split_parameters(inner).into_iter().map(parse_type).collect::<Option<Vec<_>>>()?;
        return match (outer, &inner[..]) {
            ("list", [item]) => Some(Type::list(item.clone())),
            ("map", [key, value]) => Some(Type::map_of(key.clone(), value.clone())),
            ("optional", [value]) => Some(Type::optional(value.clone())),
            _ => None,
        };
    }
    Some(match text {
        "A" => Type::new(Kind::Parameter(0)),
        "B" => Type::new(Kind::Parameter(1)),
        "C" => Type::new(Kind::Parameter(2)),
        "dyn" => Type::DYN,
        "bool" => Type::BOOL,
        "int" => Type::INT,
        "uint" => Type::UINT,
        "double" => Type::DOUBLE,
        "string" => Type::STRING,
        "bytes" => Type::BYTES,
        "timestamp" => Type::TIMESTAMP,
        "duration" => Type::DURATION,
        "type" => Type::TYPE,
        "URL" => Type::new(Kind::Opaque(Opaque::Url)),
        "Quantity" => Type::QUANTITY,
        "IP" => Type::new(Kind::Opaque(Opaque::Ip)),
        "CIDR" => Type::new(Kind::Opaque(Opaque::Cidr)),
        "Semver" => Type::new(Kind::Opaque(Opaque::Semver)),
        "Format" => Type::new(Kind::Opaque(Opaque::Format)),
        "Authorizer" => Type::AUTHORIZER,
        "PathCheck" => Type::new(Kind::Opaque(Opaque::PathCheck)),
        "GroupCheck" => Type::new(Kind::Opaque(Opaque::GroupCheck)),
        "ResourceCheck" => Type::RESOURCE_CHECK,
        "Decision" => Type::new(Kind::Opaque(Opaque::Decision)),
        _ => return None,
    })
}
