//! A recursive descent parser for CEL.

use super::lexer::{self, Token, tokens};
use super::{Expr, Item, Kind, Literal, literal, macros};
use crate::issue::Issue;

/// Maximum nesting depth, which bounds the stack use of every tree traversal.
const MAX_HEIGHT: usize = 100;
/// Maximum source length, in bytes.
const MAX_SOURCE: usize = 100_000;

/// Reserved words.
const RESERVED: [&str; 17] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];
/// The tokens that can start an operand, as listed in cel-go's errors.
const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, \
                       BYTES, IDENTIFIER}";

/// Parses `source`.
///
/// # Errors
///
/// Returns the lexer's errors and the first syntax error.
pub(crate) fn parse(source: &str) -> Result<Expr, Vec<Issue>> {
    if source.len() > MAX_SOURCE {
        let message = format!("expression code point size exceeds limit: size: {}, limit {MAX_SOURCE}", source.len());
        return Err(vec![Issue::new("", 0, message)]);
    }
    let mut issues = Vec::new();
    let tokens = tokens(source, &mut issues);
    let mut parser = Parser { source, tokens: &tokens, next: 0, depth: 0 };
    let parsed = parser.expression().and_then(|expr| match parser.peek().kind {
        lexer::Kind::End => Ok(expr),
        _ => Err(parser.unexpected("<EOF>", |kind| kind == lexer::Kind::End)),
    });
    match parsed {
        Ok(expr) if issues.is_empty() => Ok(expr),
        Ok(_) => Err(issues),
        Err(issue) => {
            issues.push(*issue);
            Err(issues)
        }
    }
}

pub(super) struct Parser<'a> {
    source: &'a str,
    tokens: &'a [Token],
    next: usize,
    depth: usize,
}

/// The error is boxed to keep recursive stack frames small.
pub(super) type Parsed<T = Expr> = Result<T, Box<Issue>>;

impl Parser<'_> {
    pub(super) fn issue(&self, at: usize, message: impl Into<String>) -> Box<Issue> {
        Box::new(Issue::new(self.source, at, message.into()))
    }

    /// Creates a node whose tallest child has height `child_height`.
    pub(super) fn node(&self, at: usize, kind: Kind, child_height: usize) -> Parsed {
        if child_height >= MAX_HEIGHT {
            return Err(self.too_deep(at));
        }
        Ok(Expr { kind, at, height: child_height + 1 })
    }

    fn too_deep(&self, at: usize) -> Box<Issue> {
        self.issue(at, format!("expression recursion limit exceeded: {MAX_HEIGHT}"))
    }

    fn peek(&self) -> Token {
        self.tokens[self.next]
    }

    fn advance(&mut self) -> Token {
        let token = self.peek();
        // Never advance past the end token.
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        token
    }

    fn text(&self, token: Token) -> &str {
        if token.kind == lexer::Kind::End { "<EOF>" } else { &self.source[token.start..token.end] }
    }

    fn next_is(&self, symbol: &'static str) -> bool {
        self.peek().kind == lexer::Kind::Fixed(symbol)
    }

    /// Consumes the next token if it is `symbol`.
    fn eat(&mut self, symbol: &'static str) -> bool {
        let found = self.next_is(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, symbol: &'static str) -> Parsed<Token> {
        if self.next_is(symbol) {
            return Ok(self.advance());
        }
        Err(self.unexpected(&format!("'{symbol}'"), |kind| kind == lexer::Kind::Fixed(symbol)))
    }

    /// Reports the next token as `extraneous` if the one after it would match, and as `mismatched` otherwise.
    fn unexpected(&self, expected: &str, fits: impl Fn(lexer::Kind) -> bool) -> Box<Issue> {
        let token = self.peek();
        let after = self.tokens.get(self.next + 1);
        let label = if after.is_some_and(|token| fits(token.kind)) { "extraneous" } else { "mismatched" };
        let message = format!("Syntax error: {label} input '{}' expecting {expected}", self.text(token));
        self.issue(token.start, message)
    }

    /// Parses an expression, including an optional conditional.
    fn expression(&mut self) -> Parsed {
        if self.depth >= MAX_HEIGHT {
            return Err(self.too_deep(self.peek().start));
        }
        self.depth += 1;
        let condition = self.binary(0)?;
        let parsed = if self.next_is("?") { self.conditional(condition) } else { Ok(condition) };
        self.depth -= 1;
        parsed
    }

    fn conditional(&mut self, condition: Expr) -> Parsed {
        let at = self.advance().start;
        let yes = self.binary(0)?;
        self.expect(":")?;
        let no = self.expression()?;
        let child_height = condition.height.max(yes.height).max(no.height);
        self.node(at, Kind::Conditional(Box::new([condition, yes, no])), child_height)
    }

    /// Operators that bind at least as tightly as `level`.
    fn binary(&mut self, level: u8) -> Parsed {
        let mut left = self.unary()?;
        while let Some((function, precedence)) =
            operator(self.peek().kind).filter(|(_, precedence)| *precedence >= level)
        {
            let at = self.advance().start;
            let right = self.binary(precedence + 1)?;
            left = self.operation(at, function, left, right)?;
        }
        Ok(left)
    }

    /// Builds a binary node. Chains of `||` or `&&` are flattened into one node.
    fn operation(&self, at: usize, function: &'static str, mut left: Expr, right: Expr) -> Parsed {
        let child_height = left.height.max(right.height);
        let kind = match (function, &mut left.kind) {
            ("_||_", Kind::Or(terms)) | ("_&&_", Kind::And(terms)) if right.height < MAX_HEIGHT => {
                left.height = left.height.max(right.height + 1);
                terms.push(right);
                return Ok(left);
            }
            ("_||_", _) => Kind::Or(vec![left, right]),
            ("_&&_", _) => Kind::And(vec![left, right]),
            _ => Kind::Operator { function, arguments: vec![left, right] },
        };
        self.node(at, kind, child_height)
    }

    fn unary(&mut self) -> Parsed {
        let first = self.peek();
        let (symbol, function) = match first.kind {
            lexer::Kind::Fixed("!") => ("!", "!_"),
            lexer::Kind::Fixed("-") => ("-", "-_"),
            _ => return self.member(),
        };
        let mut count = 0;
        // A minus right before a number is part of the number.
        while self.next_is(symbol) && !(symbol == "-" && self.is_number(self.next + 1)) {
            self.advance();
            count += 1;
        }
        let operand = self.member()?;
        if count % 2 == 0 {
            return Ok(operand);
        }
        let child_height = operand.height;
        self.node(first.start, Kind::Operator { function, arguments: vec![operand] }, child_height)
    }

    fn is_number(&self, index: usize) -> bool {
        self.tokens.get(index).is_some_and(|token| matches!(token.kind, lexer::Kind::Int | lexer::Kind::Float))
    }

    /// Parses an operand followed by selections, method calls and indexes.
    fn member(&mut self) -> Parsed {
        let mut operand = self.primary()?;
        loop {
            operand = match self.peek().kind {
                lexer::Kind::Fixed(".") => self.selected(operand)?,
                lexer::Kind::Fixed("[") => self.indexed(operand)?,
                _ => return Ok(operand),
            };
        }
    }

    /// `operand.field`, `operand.?field` or `operand.function(arguments)`
    fn selected(&mut self, operand: Expr) -> Parsed {
        let at = self.advance().start;
        let optional = self.eat("?");
        let field = self.identifier()?;
        if !optional && self.next_is("(") {
            let at = self.advance().start;
            let arguments = self.arguments()?;
            return self.call(at, Some(operand), field, arguments);
        }
        let child_height = operand.height;
        self.node(at, Kind::Select { operand: Box::new(operand), field, optional }, child_height)
    }

    /// `operand[index]` or `operand[?index]`
    fn indexed(&mut self, operand: Expr) -> Parsed {
        let at = self.advance().start;
        let optional = self.eat("?");
        let index = self.expression()?;
        self.expect("]")?;
        let child_height = operand.height.max(index.height);
        self.node(at, Kind::Index { operand: Box::new(operand), index: Box::new(index), optional }, child_height)
    }

    fn identifier(&mut self) -> Parsed<String> {
        let token = self.peek();
        if token.kind != lexer::Kind::Identifier {
            return Err(self.unexpected("IDENTIFIER", |kind| kind == lexer::Kind::Identifier));
        }
        self.advance();
        Ok(self.text(token).to_owned())
    }

    fn primary(&mut self) -> Parsed {
        match self.peek().kind {
            lexer::Kind::Identifier | lexer::Kind::Fixed(".") => self.name(),
            lexer::Kind::Fixed("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            lexer::Kind::Fixed("[") => self.list(),
            lexer::Kind::Fixed("{") => self.map(),
            _ => self.literal(),
        }
    }

    fn list(&mut self) -> Parsed {
        let at = self.advance().start;
        let items = self.items("]", Self::item)?;
        let child_height = items.iter().map(|item| item.value.height).max().unwrap_or_default();
        self.node(at, Kind::List(items), child_height)
    }

    fn map(&mut self) -> Parsed {
        let at = self.advance().start;
        let entries = self.items("}", Self::entry)?;
        let heights = entries.iter().map(|(key, item)| key.height.max(item.value.height));
        let child_height = heights.max().unwrap_or_default();
        self.node(at, Kind::Map(entries), child_height)
    }

    fn literal(&mut self) -> Parsed {
        let first = self.peek();
        let negative = first.kind == lexer::Kind::Fixed("-") && self.is_number(self.next + 1);
        if negative {
            self.advance();
        }
        let token = self.peek();
        let text = self.text(token);
        let (value, label) = match token.kind {
            lexer::Kind::Fixed("true") => (Some(Literal::Bool(true)), ""),
            lexer::Kind::Fixed("false") => (Some(Literal::Bool(false)), ""),
            lexer::Kind::Fixed("null") => (Some(Literal::Null), ""),
            lexer::Kind::Int => (literal::int(text, negative), "int"),
            lexer::Kind::Uint => (literal::uint(text), "uint"),
            lexer::Kind::Float => (literal::double(text, negative), "double"),
            lexer::Kind::String | lexer::Kind::Bytes => {
                (Some(literal::string(text).map_err(|reason| self.issue(token.start, reason))?), "")
            }
            _ => return Err(self.unexpected(OPERAND, starts_operand)),
        };
        let value = value.ok_or_else(|| self.issue(first.start, format!("invalid {label} literal")))?;
        self.advance();
        self.node(first.start, Kind::Literal(value), 0)
    }

    /// A name, a call of a function, or a message.
    fn name(&mut self) -> Parsed {
        let first = self.peek().start;
        let absolute = self.eat(".");
        let name = self.identifier()?;
        if RESERVED.contains(&name.as_str()) {
            return Err(self.issue(first, format!("reserved identifier: {name}")));
        }
        let name = if absolute { format!(".{name}") } else { name };
        if self.next_is("(") {
            let at = self.advance().start;
            let arguments = self.arguments()?;
            return self.call(at, None, name, arguments);
        }
        if let Some(name) = self.message_name(&name) {
            let at = self.expect("{")?.start;
            let fields = self.items("}", Self::field)?;
            let child_height = fields.iter().map(|(_, item)| item.value.height).max().unwrap_or_default();
            return self.node(at, Kind::Message { name, fields }, child_height);
        }
        self.node(first, Kind::Name(name), 0)
    }

    /// If `name` starts a message literal such as `a.b.c{`, consumes and returns the full type name.
    fn message_name(&mut self, name: &str) -> Option<String> {
        let kind = |index: usize| self.tokens.get(index).map(|token| token.kind);
        let mut next = self.next;
        while kind(next) == Some(lexer::Kind::Fixed(".")) && kind(next + 1) == Some(lexer::Kind::Identifier) {
            next += 2;
        }
        if kind(next) != Some(lexer::Kind::Fixed("{")) {
            return None;
        }
        let parts = self.tokens[self.next..next].iter().map(|token| self.text(*token));
        let name = parts.fold(name.to_owned(), |name, part| name + part);
        self.next = next;
        Some(name)
    }

    fn arguments(&mut self) -> Parsed<Vec<Expr>> {
        let mut arguments = Vec::new();
        if self.eat(")") {
            return Ok(arguments);
        }
        loop {
            arguments.push(self.expression()?);
            if !self.eat(",") {
                self.expect(")")?;
                return Ok(arguments);
            }
        }
    }

    fn call(&self, at: usize, target: Option<Expr>, function: String, arguments: Vec<Expr>) -> Parsed {
        let child_height = height(&arguments).max(target.as_ref().map_or(0, |target| target.height));
        match macros::expand(self, at, target, &function, arguments)? {
            macros::Expanded::Macro(kind) => self.node(at, kind, child_height),
            macros::Expanded::Nodes(expr) => Ok(expr),
            macros::Expanded::Call(target, arguments) => {
                let target = target.map(Box::new);
                self.node(at, Kind::Call { target, function, arguments }, child_height)
            }
        }
    }

    /// Parses comma-separated elements up to `close`, allowing a trailing comma.
    fn items<T>(&mut self, close: &'static str, part: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut parts = Vec::new();
        while !self.eat(close) {
            parts.push(part(self)?);
            if !self.eat(",") {
                self.expect(close)?;
                break;
            }
        }
        Ok(parts)
    }

    fn item(&mut self) -> Parsed<Item> {
        let optional = self.eat("?");
        Ok(Item { value: self.expression()?, optional })
    }

    fn entry(&mut self) -> Parsed<(Expr, Item)> {
        let optional = self.eat("?");
        let key = self.expression()?;
        self.expect(":")?;
        Ok((key, Item { value: self.expression()?, optional }))
    }

    fn field(&mut self) -> Parsed<(String, Item)> {
        let optional = self.eat("?");
        let name = self.identifier()?;
        self.expect(":")?;
        Ok((name, Item { value: self.expression()?, optional }))
    }
}

pub(super) fn height(exprs: &[Expr]) -> usize {
    exprs.iter().map(|expr| expr.height).max().unwrap_or_default()
}

fn starts_operand(kind: lexer::Kind) -> bool {
    match kind {
        lexer::Kind::Fixed(text) => ["[", "{", "(", ".", "-", "!", "true", "false", "null"].contains(&text),
        lexer::Kind::End => false,
        _ => true,
    }
}

/// Returns the function name and precedence of a binary operator.
fn operator(kind: lexer::Kind) -> Option<(&'static str, u8)> {
    let lexer::Kind::Fixed(symbol) = kind else { return None };
    Some(match symbol {
        "||" => ("_||_", 0),
        "&&" => ("_&&_", 1),
        "==" => ("_==_", 2),
        "!=" => ("_!=_", 2),
        "<" => ("_<_", 2),
        "<=" => ("_<=_", 2),
        ">" => ("_>_", 2),
        ">=" => ("_>=_", 2),
        "in" => ("@in", 2),
        "+" => ("_+_", 3),
        "-" => ("_-_", 3),
        "*" => ("_*_", 4),
        "/" => ("_/_", 4),
        "%" => ("_%_", 4),
        _ => return None,
    })
}
