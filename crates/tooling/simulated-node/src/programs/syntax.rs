//! Parses a subset of the POSIX shell language: lists, `&&`, `||`, `&`, `while` and `until` loops, assignments, output
//! redirections, quotes, variables and `$((...))`. Every function returns `None` for anything else.

/// The reserved words of constructs that are not supported.
const UNSUPPORTED_KEYWORDS: [&str; 6] = ["if", "for", "case", "{", "!", "function"];

pub(super) type List = Vec<Item>;

/// Commands that are joined by `&&` and `||`.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) commands: Vec<(Condition, Command)>,
    pub(super) is_background: bool,
}

/// When a command runs, given the exit code before it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Condition {
    Always,
    AfterSuccess,
    AfterFailure,
}

#[derive(Clone, Debug)]
pub(super) enum Command {
    Assignment(String, Word),
    Simple { words: Vec<Word>, redirections: Vec<Redirection> },
    Loop { is_until: bool, condition: List, body: List },
}

#[derive(Clone, Debug)]
pub(super) struct Redirection {
    pub(super) is_stderr: bool,
    pub(super) target: Target,
}

#[derive(Clone, Debug)]
pub(super) enum Target {
    File { path: Word, is_append: bool },
    Stdout,
    Stderr,
}

/// A word expands to exactly one argument.
pub(super) type Word = Vec<Part>;

#[derive(Clone, Debug)]
pub(super) enum Part {
    Character(char),
    Variable(String),
    Arithmetic(String),
}

pub(super) fn parse(script: &str) -> Option<List> {
    let mut parser = Parser { rest: script };
    let list = parser.list()?;
    if parser.rest.is_empty() { Some(list) } else { None }
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn take_while(&mut self, predicate: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|next| !predicate(next)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn next_character(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    /// Skips blanks and a comment.
    fn skip_blanks(&mut self) {
        self.take_while(|next| next == ' ' || next == '\t');
        if self.rest.starts_with('#') {
            self.take_while(|next| next != '\n');
        }
    }

    fn skip_empty_lines(&mut self) {
        self.skip_blanks();
        while self.eat("\n") {
            self.skip_blanks();
        }
    }

    fn is_at_keyword(&self, keyword: &str) -> bool {
        self.rest.strip_prefix(keyword).is_some_and(|rest| rest.chars().next().is_none_or(ends_word))
    }

    fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.is_at_keyword(keyword) && self.eat(keyword)
    }

    fn list(&mut self) -> Option<List> {
        let mut list = Vec::new();
        loop {
            self.skip_empty_lines();
            if self.rest.is_empty() || self.is_at_keyword("do") || self.is_at_keyword("done") {
                return Some(list);
            }
            list.push(self.item()?);
        }
    }

    fn item(&mut self) -> Option<Item> {
        let mut commands = vec![(Condition::Always, self.command()?)];
        loop {
            self.skip_blanks();
            let condition = if self.eat("&&") {
                Condition::AfterSuccess
            } else if self.eat("||") {
                Condition::AfterFailure
            } else {
                break;
            };
            self.skip_empty_lines();
            commands.push((condition, self.command()?));
        }
        let is_background = self.eat("&");
        let is_terminated = is_background || self.eat(";") || self.eat("\n") || self.rest.is_empty();
        if is_terminated { Some(Item { commands, is_background }) } else { None }
    }

    fn command(&mut self) -> Option<Command> {
        if UNSUPPORTED_KEYWORDS.iter().any(|keyword| self.is_at_keyword(keyword)) {
            return None;
        }
        let is_until = self.eat_keyword("until");
        if is_until || self.eat_keyword("while") {
            let condition = self.list()?;
            let body = if self.eat_keyword("do") { self.list()? } else { return None };
            return if self.eat_keyword("done") { Some(Command::Loop { is_until, condition, body }) } else { None };
        }
        if let Some((name, value)) = self.rest.split_once('=')
            && !name.is_empty()
            && name.chars().all(is_name_character)
        {
            self.rest = value;
            return Some(Command::Assignment(name.to_owned(), self.word()?));
        }
        let mut words = Vec::new();
        let mut redirections = Vec::new();
        loop {
            self.skip_blanks();
            let is_stderr = self.eat("2>");
            if is_stderr || self.eat(">") {
                redirections.push(Redirection { is_stderr, target: self.target()? });
            } else if self.rest.chars().next().is_none_or(ends_word) {
                return if words.is_empty() { None } else { Some(Command::Simple { words, redirections }) };
            } else {
                words.push(self.word()?);
            }
        }
    }

    fn target(&mut self) -> Option<Target> {
        if self.eat("&1") {
            return Some(Target::Stdout);
        }
        if self.eat("&2") {
            return Some(Target::Stderr);
        }
        let is_append = self.eat(">");
        self.skip_blanks();
        let path = self.word()?;
        if path.is_empty() { None } else { Some(Target::File { path, is_append }) }
    }

    fn word(&mut self) -> Option<Word> {
        let mut word = Vec::new();
        let mut is_quoted = false;
        while is_quoted || self.rest.starts_with(|next| !ends_word(next)) {
            match self.next_character()? {
                '"' => is_quoted = !is_quoted,
                '$' => word.push(self.expansion()?),
                '`' => return None,
                '\\' if !is_quoted || self.rest.starts_with(['"', '$', '\\']) => {
                    word.push(Part::Character(self.next_character()?));
                }
                '\'' if !is_quoted => {
                    word.extend(self.take_while(|next| next != '\'').chars().map(Part::Character));
                    self.next_character()?;
                }
                '*' | '?' if !is_quoted => return None,
                character => word.push(Part::Character(character)),
            }
        }
        Some(word)
    }

    /// Parses the text after a `$`.
    fn expansion(&mut self) -> Option<Part> {
        if self.eat("((") {
            let (expression, rest) = self.rest.split_once("))")?;
            self.rest = rest;
            return Some(Part::Arithmetic(expression.to_owned()));
        }
        if self.rest.starts_with(['!', '?']) {
            return Some(Part::Variable(self.next_character()?.to_string()));
        }
        let name = self.take_while(is_name_character);
        if name.is_empty() { None } else { Some(Part::Variable(name.to_owned())) }
    }
}

fn ends_word(character: char) -> bool {
    " \t\n;&|<>()".contains(character)
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
