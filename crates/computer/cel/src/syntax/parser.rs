//! The grammar of the language, by recursive descent.

use super::lexer::{self, Token, tokens};
use super::{Expr, Item, Kind, Literal, literal, macros};
use crate::issue::Issue;

/// How deep an expression may nest. Every walk over a tree recurses, so this bounds the stack.
const MAX_HEIGHT: usize = 100;
/// The longest source, in bytes.
const MAX_SOURCE: usize = 100_000;

/// Words that the language keeps for itself.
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
/// What may start an operand, as the reference parser tells it.
const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, \
                       BYTES, IDENTIFIER}";

/// Parses `source`.
///
/// # Errors
///
/// What is no token, and the first place that does not fit the grammar.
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

/// Boxed, because every level of nesting has room for one on the stack.
pub(super) type Parsed<T = Expr> = Result<T, Box<Issue>>;

impl Parser<'_> {
    pub(super) fn issue(&self, at: usize, message: impl Into<String>) -> Box<Issue> {
        Box::new(Issue::new(self.source, at, message.into()))
    }

    /// A node above others, of which the highest is `below`.
    pub(super) fn node(&self, at: usize, kind: Kind, below: usize) -> Parsed {
        if below >= MAX_HEIGHT {
            return Err(self.too_deep(at));
        }
        Ok(Expr { kind, at, height: below + 1 })
    }

    fn too_deep(&self, at: usize) -> Box<Issue> {
        self.issue(at, format!("expression recursion limit exceeded: {MAX_HEIGHT}"))
    }

    fn peek(&self) -> Token {
        self.tokens[self.next]
    }

    fn advance(&mut self) -> Token {
        let token = self.peek();
        // The end stays.
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        token
    }

    fn text(&self, token: Token) -> &str {
        if token.kind == lexer::Kind::End { "<EOF>" } else { &self.source[token.start..token.end] }
    }

    fn is(&self, symbol: &'static str) -> bool {
        self.peek().kind == lexer::Kind::Fixed(symbol)
    }

    /// Whether the next token is `symbol`, which is taken then.
    fn eat(&mut self, symbol: &'static str) -> bool {
        let found = self.is(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, symbol: &'static str) -> Parsed<Token> {
        if self.is(symbol) {
            return Ok(self.advance());
        }
        Err(self.unexpected(&format!("'{symbol}'"), |kind| kind == lexer::Kind::Fixed(symbol)))
    }

    /// Complains of the next token. One that could just be left out is called extraneous.
    fn unexpected(&self, wanted: &str, fits: impl Fn(lexer::Kind) -> bool) -> Box<Issue> {
        let token = self.peek();
        let after = self.tokens.get(self.next + 1);
        let what = if after.is_some_and(|token| fits(token.kind)) { "extraneous" } else { "mismatched" };
        let message = format!("Syntax error: {what} input '{}' expecting {wanted}", self.text(token));
        self.issue(token.start, message)
    }

    /// Any expression: `condition ? yes : no`, or less.
    fn expression(&mut self) -> Parsed {
        if self.depth >= MAX_HEIGHT {
            return Err(self.too_deep(self.peek().start));
        }
        self.depth += 1;
        let condition = self.binary(0)?;
        let parsed = if self.is("?") { self.conditional(condition) } else { Ok(condition) };
        self.depth -= 1;
        parsed
    }

    fn conditional(&mut self, condition: Expr) -> Parsed {
        let at = self.advance().start;
        let yes = self.binary(0)?;
        self.expect(":")?;
        let no = self.expression()?;
        let below = condition.height.max(yes.height).max(no.height);
        self.node(at, Kind::Conditional(Box::new([condition, yes, no])), below)
    }

    /// Operators that bind at least as tightly as `level`.
    fn binary(&mut self, level: u8) -> Parsed {
        let mut left = self.unary()?;
        while let Some((function, binds)) = operator(self.peek().kind).filter(|(_, binds)| *binds >= level) {
            let at = self.advance().start;
            let right = self.binary(binds + 1)?;
            left = self.operation(at, function, left, right)?;
        }
        Ok(left)
    }

    /// `left function right`. However many terms `||` and `&&` join, they are one node.
    fn operation(&self, at: usize, function: &'static str, mut left: Expr, right: Expr) -> Parsed {
        let below = left.height.max(right.height);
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
        self.node(at, kind, below)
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
        while self.is(symbol) && !(symbol == "-" && self.is_number(self.next + 1)) {
            self.advance();
            count += 1;
        }
        let operand = self.member()?;
        if count % 2 == 0 {
            return Ok(operand);
        }
        let below = operand.height;
        self.node(first.start, Kind::Operator { function, arguments: vec![operand] }, below)
    }

    fn is_number(&self, index: usize) -> bool {
        self.tokens.get(index).is_some_and(|token| matches!(token.kind, lexer::Kind::Int | lexer::Kind::Float))
    }

    /// An operand and what is selected from it.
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
        if !optional && self.is("(") {
            let at = self.advance().start;
            let arguments = self.arguments()?;
            return self.call(at, Some(operand), field, arguments);
        }
        let below = operand.height;
        self.node(at, Kind::Select { operand: Box::new(operand), field, optional }, below)
    }

    /// `operand[index]` or `operand[?index]`
    fn indexed(&mut self, operand: Expr) -> Parsed {
        let at = self.advance().start;
        let optional = self.eat("?");
        let index = self.expression()?;
        self.expect("]")?;
        let below = operand.height.max(index.height);
        self.node(at, Kind::Index { operand: Box::new(operand), index: Box::new(index), optional }, below)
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
        let below = items.iter().map(|item| item.value.height).max().unwrap_or_default();
        self.node(at, Kind::List(items), below)
    }

    fn map(&mut self) -> Parsed {
        let at = self.advance().start;
        let entries = self.items("}", Self::entry)?;
        let heights = entries.iter().map(|(key, item)| key.height.max(item.value.height));
        let below = heights.max().unwrap_or_default();
        self.node(at, Kind::Map(entries), below)
    }

    fn literal(&mut self) -> Parsed {
        let first = self.peek();
        let negative = first.kind == lexer::Kind::Fixed("-") && self.is_number(self.next + 1);
        if negative {
            self.advance();
        }
        let token = self.peek();
        let text = self.text(token);
        let (value, what) = match token.kind {
            lexer::Kind::Fixed("true") => (Some(Literal::Bool(true)), ""),
            lexer::Kind::Fixed("false") => (Some(Literal::Bool(false)), ""),
            lexer::Kind::Fixed("null") => (Some(Literal::Null), ""),
            lexer::Kind::Int => (literal::int(text, negative), "int"),
            lexer::Kind::Uint => (literal::uint(text), "uint"),
            lexer::Kind::Float => (literal::double(text, negative), "double"),
            lexer::Kind::String | lexer::Kind::Bytes => {
                (Some(literal::string(text).map_err(|why| self.issue(token.start, why))?), "")
            }
            _ => return Err(self.unexpected(OPERAND, starts_operand)),
        };
        let value = value.ok_or_else(|| self.issue(first.start, format!("invalid {what} literal")))?;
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
        if self.is("(") {
            let at = self.advance().start;
            let arguments = self.arguments()?;
            return self.call(at, None, name, arguments);
        }
        if let Some(name) = self.message_name(&name) {
            let at = self.expect("{")?.start;
            let fields = self.items("}", Self::field)?;
            let below = fields.iter().map(|(_, item)| item.value.height).max().unwrap_or_default();
            return self.node(at, Kind::Message { name, fields }, below);
        }
        self.node(first, Kind::Name(name), 0)
    }

    /// The whole name when `name` goes on as `.b.c {`, and takes it.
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
        let below = height(&arguments).max(target.as_ref().map_or(0, |target| target.height));
        match macros::expand(self, at, target, &function, arguments)? {
            macros::Expanded::Macro(kind) => self.node(at, kind, below),
            macros::Expanded::Nodes(expr) => Ok(expr),
            macros::Expanded::Call(target, arguments) => {
                let target = target.map(Box::new);
                self.node(at, Kind::Call { target, function, arguments }, below)
            }
        }
    }

    /// Parts up to `close`, the last of which may be followed by a comma.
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

/// The function of a binary operator and how tightly it binds.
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
