//! Evaluates `${{ }}` expressions: strings, booleans, context paths, parentheses, `!`, `==`, `!=`, `&&` and `||`.

use crate::Result;
use crate::error::{ensure, invalid};
use serde_json::Value;

const MAX_DEPTH: usize = 16;
/// The total size of the context values that one workflow may read.
const MAX_EXPANSION_BYTES: usize = 1 << 20;

/// The values that expressions can refer to.
pub(super) struct Scope {
    /// An object with the fields `inputs` and `steps`.
    pub(super) contexts: Value,
    expanded_bytes: usize,
}

impl Scope {
    pub(super) fn new(contexts: Value) -> Self {
        Self { contexts, expanded_bytes: 0 }
    }

    /// Replaces each expression in `template` with its value.
    pub(super) fn interpolate(&mut self, template: &Value) -> Result<String> {
        let template = to_text(template);
        let mut parser = Parser { scope: self, rest: &template };
        let mut output = String::new();
        while let Some((literal, rest)) = parser.rest.split_once("${{") {
            parser.rest = rest;
            output += literal;
            output += &to_text(&parser.or(0)?);
            parser.require("}}")?;
        }
        Ok(output + parser.rest)
    }

    /// Evaluates an `if` condition, in which the braces are optional.
    pub(super) fn condition(&mut self, condition: &Value) -> Result<bool> {
        let text = to_text(condition);
        let rest = text.trim().strip_prefix("${{").and_then(|rest| rest.strip_suffix("}}")).unwrap_or(&text);
        let mut parser = Parser { scope: self, rest };
        let value = parser.or(0)?;
        ensure!(parser.rest.trim().is_empty(), InvalidRequest, "unsupported expression at {:?}", parser.rest);
        Ok(is_truthy(&value))
    }
}

pub(super) fn to_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Outputs are strings. Unlike in GitHub Actions, `'false'` is falsy, so that `a.allow && b.allow` requires both.
fn is_truthy(value: &Value) -> bool {
    !matches!(to_text(value).as_str(), "" | "false")
}

/// A recursive-descent parser that evaluates as it parses.
struct Parser<'a> {
    scope: &'a mut Scope,
    rest: &'a str,
}

impl Parser<'_> {
    fn consume(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_start().strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn require(&mut self, token: &str) -> Result<()> {
        ensure!(self.consume(token), InvalidRequest, "expected {token:?} at {:?}", self.rest);
        Ok(())
    }

    fn or(&mut self, depth: usize) -> Result<Value> {
        let mut left = self.and(depth)?;
        while self.consume("||") {
            let right = self.and(depth)?;
            left = if is_truthy(&left) { left } else { right };
        }
        Ok(left)
    }

    fn and(&mut self, depth: usize) -> Result<Value> {
        let mut left = self.comparison(depth)?;
        while self.consume("&&") {
            let right = self.comparison(depth)?;
            left = if is_truthy(&left) { right } else { left };
        }
        Ok(left)
    }

    fn comparison(&mut self, depth: usize) -> Result<Value> {
        let left = self.operand(depth)?;
        if self.consume("==") {
            Ok((to_text(&left) == to_text(&self.operand(depth)?)).into())
        } else if self.consume("!=") {
            Ok((to_text(&left) != to_text(&self.operand(depth)?)).into())
        } else {
            Ok(left)
        }
    }

    fn operand(&mut self, depth: usize) -> Result<Value> {
        ensure!(depth <= MAX_DEPTH, InvalidRequest, "an expression is nested more than {MAX_DEPTH} levels deep");
        if self.consume("!") {
            Ok((!is_truthy(&self.operand(depth + 1)?)).into())
        } else if self.consume("(") {
            let value = self.or(depth + 1)?;
            self.require(")")?;
            Ok(value)
        } else if self.consume("'") {
            self.string()
        } else {
            self.path()
        }
    }

    /// Parses the rest of a string literal, in which `''` is an escaped quote.
    fn string(&mut self) -> Result<Value> {
        let mut text = String::new();
        loop {
            let (part, rest) =
                self.rest.split_once('\'').ok_or_else(|| invalid("unterminated string in an expression"))?;
            text += part;
            self.rest = rest;
            let Some(rest) = rest.strip_prefix('\'') else { return Ok(text.into()) };
            text.push('\'');
            self.rest = rest;
        }
    }

    fn path(&mut self) -> Result<Value> {
        let text = self.rest.trim_start();
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c)).unwrap_or(text.len());
        let (path, rest) = text.split_at(end);
        self.rest = rest;
        if let Ok(literal) = path.parse::<bool>() {
            return Ok(literal.into());
        }
        ensure!(
            path.starts_with("inputs.") || path.starts_with("steps."),
            InvalidRequest,
            "unsupported expression at {text:?}"
        );
        let value = path.split('.').try_fold(&self.scope.contexts, |value, name| value.get(name));
        let value = to_text(value.ok_or_else(|| invalid(format!("{path} is not defined")))?);
        self.scope.expanded_bytes += value.len();
        ensure!(
            self.scope.expanded_bytes <= MAX_EXPANSION_BYTES,
            InvalidRequest,
            "expressions expand to more than {MAX_EXPANSION_BYTES} bytes"
        );
        Ok(value.into())
    }
}
