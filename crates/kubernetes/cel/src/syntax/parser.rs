//! A recursive descent parser for CEL.

use super::lexer::{self, Token, tokenize};
use super::{Expr, Item, Kind, Literal, literal, macros};
use crate::issue::Issue;

/// Maximum nesting depth, which bounds the stack use of every tree traversal.
const MAX_HEIGHT: usize = 100;
/// Maximum source length, in bytes.
const MAX_SOURCE_BYTES: usize = 100_000;

/// Reserved words.
const RESERVED_WORDS: [&str; 17] = [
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
const OPERAND_TOKENS: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, \
                       BYTES, IDENTIFIER}";

/// Parses `source`.
///
/// # Errors
///
/// Returns the lexer's errors and the first syntax error.
pub(crate) fn parse(source: &str) -> Result<Expr, Vec<Issue>> {
    if source.len() > MAX_SOURCE_BYTES {
        let message =
            format!("expression code point size exceeds limit: size: {}, limit {MAX_SOURCE_BYTES}", source.len());
        return Err(vec![Issue::new("", 0, message)]);
    }
    let mut issues = Vec::new();
    let tokens = tokenize(source, &mut issues);
    let mut parser = Parser { source, tokens: &tokens, next: 0, depth: 0 };
    let parsed = parser.parse_expression().and_then(|expr| match parser.peek().kind {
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
    pub(super) fn issue(&self, offset: usize, message: impl Into<String>) -> Box<Issue> {
        Box::new(Issue::new(self.source, offset, message.into()))
    }

    /// Creates a node whose tallest child has height `child_height`.
    pub(super) fn node(&self, offset: usize, kind: Kind, child_height: usize) -> Parsed {
        if child_height >= MAX_HEIGHT {
            return Err(self.too_deep(offset));
        }
        Ok(Expr { kind, offset, height: child_height + 1 })
    }

    fn too_deep(&self, offset: usize) -> Box<Issue> {
        self.issue(offset, format!("expression recursion limit exceeded: {MAX_HEIGHT}"))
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
    fn unexpected(&self, expected: &str, is_expected: impl Fn(lexer::Kind) -> bool) -> Box<Issue> {
        let token = self.peek();
        let after = self.tokens.get(self.next + 1);
        let label = if after.is_some_and(|token| is_expected(token.kind)) { "extraneous" } else { "mismatched" };
        let message = format!("Syntax error: {label} input '{}' expecting {expected}", self.text(token));
        self.issue(token.start, message)
    }

    /// Parses an expression, including an optional conditional.
    fn parse_expression(&mut self) -> Parsed {
        if self.depth >= MAX_HEIGHT {
            return Err(self.too_deep(self.peek().start));
        }
        self.depth += 1;
        let condition = self.parse_binary(0)?;
        let parsed = if self.next_is("?") { self.parse_conditional(condition) } else { Ok(condition) };
        self.depth -= 1;
        parsed
    }

    fn parse_conditional(&mut self, condition: Expr) -> Parsed {
        let offset = self.advance().start;
        let if_true = self.parse_binary(0)?;
        self.expect(":")?;
        let if_false = self.parse_expression()?;
        let child_height = condition.height.max(if_true.height).max(if_false.height);
        self.node(offset, Kind::Conditional(Box::new([condition, if_true, if_false])), child_height)
    }

    /// Parses a chain of binary operators whose precedence is at least `min_precedence`.
    fn parse_binary(&mut self, min_precedence: u8) -> Parsed {
        let mut left = self.parse_unary()?;
        while let Some((function, precedence)) =
            binary_operator(self.peek().kind).filter(|(_, precedence)| *precedence >= min_precedence)
        {
            let offset = self.advance().start;
            let right = self.parse_binary(precedence + 1)?;
            left = self.build_binary(offset, function, left, right)?;
        }
        Ok(left)
    }

    /// Builds a binary node. Chains of `||` or `&&` are flattened into one node.
    fn build_binary(&self, offset: usize, function: &'static str, mut left: Expr, right: Expr) -> Parsed {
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
        self.node(offset, kind, child_height)
    }

    fn parse_unary(&mut self) -> Parsed {
        let first = self.peek();
        let (symbol, function) = match first.kind {
            lexer::Kind::Fixed("!") => ("!", "!_"),
            lexer::Kind::Fixed("-") => ("-", "-_"),
            _ => return self.parse_member(),
        };
        let mut operator_count = 0;
        // A minus right before a number is part of the number.
        while self.next_is(symbol) && !(symbol == "-" && self.is_number(self.next + 1)) {
            self.advance();
            operator_count += 1;
        }
        let operand = self.parse_member()?;
        if operator_count % 2 == 0 {
            return Ok(operand);
        }
        let child_height = operand.height;
        self.node(first.start, Kind::Operator { function, arguments: vec![operand] }, child_height)
    }

    fn is_number(&self, index: usize) -> bool {
        self.tokens.get(index).is_some_and(|token| matches!(token.kind, lexer::Kind::Int | lexer::Kind::Float))
    }

    /// Parses an operand followed by selections, method calls and indexes.
    fn parse_member(&mut self) -> Parsed {
        let mut operand = self.parse_primary()?;
        loop {
            operand = match self.peek().kind {
                lexer::Kind::Fixed(".") => self.parse_selection(operand)?,
                lexer::Kind::Fixed("[") => self.parse_index(operand)?,
                _ => return Ok(operand),
            };
        }
    }

    /// `operand.field`, `operand.?field` or `operand.function(arguments)`
    fn parse_selection(&mut self, operand: Expr) -> Parsed {
        let offset = self.advance().start;
        let optional = self.eat("?");
        let field = self.parse_identifier()?;
        if !optional && self.next_is("(") {
            let offset = self.advance().start;
            let arguments = self.parse_arguments()?;
            return self.build_call(offset, Some(operand), field, arguments);
        }
        let child_height = operand.height;
        self.node(offset, Kind::Select { operand: Box::new(operand), field, optional }, child_height)
    }

    /// `operand[index]` or `operand[?index]`
    fn parse_index(&mut self, operand: Expr) -> Parsed {
        let offset = self.advance().start;
        let optional = self.eat("?");
        let index = self.parse_expression()?;
        self.expect("]")?;
        let child_height = operand.height.max(index.height);
        self.node(offset, Kind::Index { operand: Box::new(operand), index: Box::new(index), optional }, child_height)
    }

    fn parse_identifier(&mut self) -> Parsed<String> {
        let token = self.peek();
        if token.kind != lexer::Kind::Identifier {
            return Err(self.unexpected("IDENTIFIER", |kind| kind == lexer::Kind::Identifier));
        }
        self.advance();
        Ok(self.text(token).to_owned())
    }

    fn parse_primary(&mut self) -> Parsed {
        match self.peek().kind {
            lexer::Kind::Identifier | lexer::Kind::Fixed(".") => self.parse_name(),
            lexer::Kind::Fixed("(") => {
                self.advance();
                let inner = self.parse_expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            lexer::Kind::Fixed("[") => self.parse_list(),
            lexer::Kind::Fixed("{") => self.parse_map(),
            _ => self.parse_literal(),
        }
    }

    fn parse_list(&mut self) -> Parsed {
        let offset = self.advance().start;
        let items = self.parse_delimited("]", Self::parse_list_item)?;
        let child_height = items.iter().map(|item| item.value.height).max().unwrap_or_default();
        self.node(offset, Kind::List(items), child_height)
    }

    fn parse_map(&mut self) -> Parsed {
        let offset = self.advance().start;
        let entries = self.parse_delimited("}", Self::parse_map_entry)?;
        let heights = entries.iter().map(|(key, item)| key.height.max(item.value.height));
        let child_height = heights.max().unwrap_or_default();
        self.node(offset, Kind::Map(entries), child_height)
    }

    fn parse_literal(&mut self) -> Parsed {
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
            lexer::Kind::Int => (literal::parse_int(text, negative), "int"),
            lexer::Kind::Uint => (literal::parse_uint(text), "uint"),
            lexer::Kind::Float => (literal::parse_double(text, negative), "double"),
            lexer::Kind::String | lexer::Kind::Bytes => {
                (Some(literal::parse_string(text).map_err(|reason| self.issue(token.start, reason))?), "")
            }
            _ => return Err(self.unexpected(OPERAND_TOKENS, starts_operand)),
        };
        let value = value.ok_or_else(|| self.issue(first.start, format!("invalid {label} literal")))?;
        self.advance();
        self.node(first.start, Kind::Literal(value), 0)
    }

    /// A name, a call of a function, or a message.
    fn parse_name(&mut self) -> Parsed {
        let start = self.peek().start;
        let has_leading_dot = self.eat(".");
        let name = self.parse_identifier()?;
        if RESERVED_WORDS.contains(&name.as_str()) {
            return Err(self.issue(start, format!("reserved identifier: {name}")));
        }
        let name = if has_leading_dot { format!(".{name}") } else { name };
        if self.next_is("(") {
            let offset = self.advance().start;
            let arguments = self.parse_arguments()?;
            return self.build_call(offset, None, name, arguments);
        }
        if let Some(name) = self.parse_message_name(&name) {
            let offset = self.expect("{")?.start;
            let fields = self.parse_delimited("}", Self::parse_message_field)?;
            let child_height = fields.iter().map(|(_, item)| item.value.height).max().unwrap_or_default();
            return self.node(offset, Kind::Message { name, fields }, child_height);
        }
        self.node(start, Kind::Name(name), 0)
    }

    /// If `name` starts a message literal such as `a.b.c{`, consumes and returns the full type name.
    fn parse_message_name(&mut self, name: &str) -> Option<String> {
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

    fn parse_arguments(&mut self) -> Parsed<Vec<Expr>> {
        let mut arguments = Vec::new();
        if self.eat(")") {
            return Ok(arguments);
        }
        loop {
            arguments.push(self.parse_expression()?);
            if !self.eat(",") {
                self.expect(")")?;
                return Ok(arguments);
            }
        }
    }

    fn build_call(&self, offset: usize, target: Option<Expr>, function: String, arguments: Vec<Expr>) -> Parsed {
        let child_height = max_height(&arguments).max(target.as_ref().map_or(0, |target| target.height));
        match macros::expand(self, offset, target, &function, arguments)? {
            macros::Expanded::Macro(kind) => self.node(offset, kind, child_height),
            macros::Expanded::Nodes(expr) => Ok(expr),
            macros::Expanded::Call(target, arguments) => {
                let target = target.map(Box::new);
                self.node(offset, Kind::Call { target, function, arguments }, child_height)
            }
        }
    }

    /// Parses comma-separated elements up to `close`, allowing a trailing comma.
    fn parse_delimited<T>(&mut self, close: &'static str, parse_element: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut elements = Vec::new();
        while !self.eat(close) {
            elements.push(parse_element(self)?);
            if !self.eat(",") {
                self.expect(close)?;
                break;
            }
        }
        Ok(elements)
    }

    fn parse_list_item(&mut self) -> Parsed<Item> {
        let optional = self.eat("?");
        Ok(Item { value: self.parse_expression()?, optional })
    }

    fn parse_map_entry(&mut self) -> Parsed<(Expr, Item)> {
        let optional = self.eat("?");
        let key = self.parse_expression()?;
        self.expect(":")?;
        Ok((key, Item { value: self.parse_expression()?, optional }))
    }

    fn parse_message_field(&mut self) -> Parsed<(String, Item)> {
        let optional = self.eat("?");
        let name = self.parse_identifier()?;
        self.expect(":")?;
        Ok((name, Item { value: self.parse_expression()?, optional }))
    }
}

pub(super) fn max_height(exprs: &[Expr]) -> usize {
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
fn binary_operator(kind: lexer::Kind) -> Option<(&'static str, u8)> {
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
