//! The part of JSONPath that printer columns and `scale` use.

use serde_json::Value;

/// Maximum number of steps in a path.
const MAX_STEPS: usize = 64;
/// Maximum number of values that one step yields.
const MAX_MATCHES: usize = 10_000;

/// A parsed path: `.spec.replicas`, `.metadata.labels['a.b/c']`, `.metadata.labels.a\.b`,
/// `.items[0]`, `[-1]`, `[*]`, `.status.conditions[?(@.type=="Ready")].status`; braces around it
/// are allowed.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath {
    steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    Index(i64),
    All,
    Filter { path: JsonPath, condition: Option<(Comparison, Value)> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
}

impl JsonPath {
    /// Parses a path.
    pub fn parse(text: &str) -> Result<Self, String> {
        let inner = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        let inner = inner.strip_prefix('$').unwrap_or(inner);
        let mut parser = Parser { rest: inner };
        let steps = parser.parse_steps(0).map_err(|message| format!("invalid path {text:?}: {message}"))?;
        if parser.rest.is_empty() {
            Ok(Self { steps })
        } else {
            Err(format!("invalid path {text:?}: unexpected {:?}", parser.rest))
        }
    }

    /// The first value that the path finds.
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        self.all(value).into_iter().next()
    }

    /// Every value that the path finds.
    pub fn all<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let mut matches = vec![value];
        for step in &self.steps {
            matches = matches.into_iter().flat_map(|value| step.apply(value)).take(MAX_MATCHES).collect();
        }
        matches
    }

    /// Returns the field names if the path has no index, wildcard or filter: `.spec.replicas` gives `["spec",
    /// "replicas"]`.
    pub fn fields(&self) -> Option<Vec<&str>> {
        let is_field = |step: &'_ Step| match step {
            Step::Field(_) => true,
            Step::Index(_) | Step::All | Step::Filter { .. } => false,
        };
        self.steps.iter().all(is_field).then(|| {
            let names = self
                .steps
                .iter()
                .filter_map(|step| if let Step::Field(name) = step { Some(name.as_str()) } else { None });
            names.collect()
        })
    }
}

impl Step {
    fn apply<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        match (self, value) {
            (Self::Field(name), value) => value.get(name).into_iter().collect(),
            (Self::Index(index), Value::Array(items)) => {
                let length = i64::try_from(items.len()).unwrap_or(i64::MAX);
                let index = if *index < 0 { index.saturating_add(length) } else { *index };
                usize::try_from(index).ok().and_then(|index| items.get(index)).into_iter().collect()
            }
            (Self::All, Value::Array(items)) => items.iter().collect(),
            (Self::All, Value::Object(fields)) => fields.values().collect(),
            (Self::Filter { path, condition }, Value::Array(items)) => items
                .iter()
                .filter(|item| match (path.first(item), condition) {
                    (actual, None) => actual.is_some(),
                    (Some(actual), Some((comparison, operand))) => comparison.is_satisfied(actual, operand),
                    (None, Some(_)) => false,
                })
                .collect(),
            _ => Vec::new(),
        }
    }
}

impl Comparison {
    fn is_satisfied(self, actual: &Value, operand: &Value) -> bool {
        let order = match (actual, operand) {
            (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
            _ => None,
        };
        match self {
            Self::Equal => order.is_some_and(std::cmp::Ordering::is_eq),
            Self::NotEqual => !order.is_some_and(std::cmp::Ordering::is_eq),
            Self::LessOrEqual => order.is_some_and(std::cmp::Ordering::is_le),
            Self::GreaterOrEqual => order.is_some_and(std::cmp::Ordering::is_ge),
            Self::Less => order.is_some_and(std::cmp::Ordering::is_lt),
            Self::Greater => order.is_some_and(std::cmp::Ordering::is_gt),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        match self.rest.strip_prefix(prefix) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn take_until(&mut self, end: &str) -> Result<&'a str, String> {
        let (inside, rest) = self.rest.split_once(end).ok_or_else(|| format!("missing {end:?}"))?;
        self.rest = rest;
        Ok(inside)
    }

    fn parse_steps(&mut self, filter_depth: usize) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        loop {
            if steps.len() > MAX_STEPS {
                return Err("too long".into());
            }
            if self.eat(".") {
                if self.rest.starts_with('.') {
                    return Err("recursive descent is not supported".into());
                }
                if self.eat("*") {
                    steps.push(Step::All);
                } else if let Some(name) = self.parse_name() {
                    steps.push(Step::Field(name));
                }
            } else if self.eat("[") {
                steps.push(self.parse_bracket(filter_depth)?);
            } else {
                return Ok(steps);
            }
        }
    }

    /// Parses a field name. A backslash escapes the next character.
    fn parse_name(&mut self) -> Option<String> {
        let mut name = String::new();
        let mut end = self.rest.len();
        let mut characters = self.rest.char_indices();
        while let Some((offset, c)) = characters.next() {
            match c {
                '\\' => name.extend(characters.next().map(|(_, c)| c)),
                '.' | '[' | ']' | ')' | '=' | '!' | '<' | '>' | ' ' => {
                    end = offset;
                    break;
                }
                c => name.push(c),
            }
        }
        self.rest = self.rest.get(end..).unwrap_or_default();
        (!name.is_empty()).then_some(name)
    }

    fn parse_bracket(&mut self, filter_depth: usize) -> Result<Step, String> {
        if self.eat("*]") {
            return Ok(Step::All);
        }
        if self.eat("?(") {
            if filter_depth > 0 {
                return Err("a filter inside a filter is not supported".into());
            }
            let step = self.parse_filter()?;
            return if self.eat(")]") { Ok(step) } else { Err("missing \")]\"".into()) };
        }
        for quote in ["'", "\""] {
            if self.eat(quote) {
                let name = self.take_until(&format!("{quote}]"))?;
                return Ok(Step::Field(name.replace("\\.", ".")));
            }
        }
        let index = self.take_until("]")?;
        index.parse().map(Step::Index).map_err(|_| format!("{index:?} is not an index"))
    }

    fn parse_filter(&mut self) -> Result<Step, String> {
        if !self.eat("@") {
            return Err("a filter must start with @".into());
        }
        let path = JsonPath { steps: self.parse_steps(1)? };
        self.rest = self.rest.trim_start();
        let comparisons = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        let Some((_, comparison)) = comparisons.into_iter().find(|(symbol, _)| self.eat(symbol)) else {
            return Ok(Step::Filter { path, condition: None });
        };
        self.rest = self.rest.trim_start();
        let quote = ["\"", "'"].into_iter().find(|quote| self.eat(quote));
        let operand = match quote {
            Some(quote) => self.take_until(quote)?.into(),
            None => {
                let end = self.rest.find(')').ok_or("missing \")\"")?;
                let (literal, rest) = self.rest.split_at(end);
                self.rest = rest;
                serde_json::from_str(literal.trim()).map_err(|_| format!("{literal:?} is not a value"))?
            }
        };
        self.rest = self.rest.trim_start();
        Ok(Step::Filter { path, condition: Some((comparison, operand)) })
    }
}
