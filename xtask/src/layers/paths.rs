//! Extracts the paths that a Rust source file refers to, without compiling it.
//!
//! This works on tokens rather than on a syntax tree, so it also finds paths in macro arguments.

use proc_macro2::{Delimiter, LexError, Spacing, TokenStream, TokenTree};

/// A path in a `use` declaration, a type or an expression.
pub(super) struct Reference {
    /// A leading `self` or `super` is replaced with the path from `crate`. A glob is the segment `*`.
    pub(super) segments: Vec<String>,
    /// The name under which a `use` declaration imports the path.
    pub(super) imported_as: Option<String>,
}

/// The paths and the module declarations of one file, excluding `#[cfg(test)]` modules.
#[derive(Default)]
pub(super) struct SourceFile {
    pub(super) references: Vec<Reference>,
    /// The paths of the modules that are declared with `mod name;`.
    pub(super) submodules: Vec<Vec<String>>,
}

impl SourceFile {
    /// Scans the source of `module`, whose path starts with `crate`.
    pub(super) fn parse(source: &str, module: &[String]) -> Result<Self, LexError> {
        let mut file = Self::default();
        file.scan(source.parse()?, module);
        Ok(file)
    }

    fn scan(&mut self, tokens: TokenStream, module: &[String]) {
        use TokenTree::{Group, Ident};
        let tokens: Vec<_> = tokens.into_iter().collect();
        let mut rest = tokens.as_slice();
        let mut is_test_item = false;
        while let [first, tail @ ..] = rest {
            rest = match (first, tail) {
                (hash, [Group(attribute), tail @ ..]) if is_punct(hash, '#') => {
                    is_test_item |= attribute.to_string().replace(' ', "") == "[cfg(test)]";
                    rest = tail;
                    continue;
                }
                // A visibility such as `pub(in crate::a)` is not an import.
                (Ident(ident), _) if ident == "pub" => {
                    rest = if tail.first().is_some_and(is_visibility_scope) { &tail[1..] } else { tail };
                    continue;
                }
                (Ident(ident), [Ident(name), body, tail @ ..]) if ident == "mod" => {
                    let child = [module, &[name.to_string()]].concat();
                    match body {
                        _ if is_test_item => {}
                        Group(body) => self.scan(body.stream(), &child),
                        _ => self.submodules.push(child),
                    }
                    tail
                }
                (Ident(ident), _) if ident == "use" => self.scan_path(tail, Vec::new(), module, true),
                (Ident(_), _) if strip_separator(tail).is_some() => self.scan_path(rest, Vec::new(), module, false),
                (Group(group), _) => {
                    self.scan(group.stream(), module);
                    tail
                }
                _ => tail,
            };
            is_test_item = false;
        }
    }

    /// Records the path or use tree at the start of `tokens`, appended to `segments`. Returns the remaining tokens.
    fn scan_path<'a>(
        &mut self,
        tokens: &'a [TokenTree],
        mut segments: Vec<String>,
        module: &[String],
        is_use: bool,
    ) -> &'a [TokenTree] {
        let mut rest = strip_separator(tokens).unwrap_or(tokens);
        while let [token, tail @ ..] = rest {
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                    let trees: Vec<_> = group.stream().into_iter().collect();
                    for tree in trees.split(|token| is_punct(token, ',')).filter(|tree| !tree.is_empty()) {
                        self.scan_path(tree, segments.clone(), module, is_use);
                    }
                    return tail;
                }
                TokenTree::Ident(ident) if ident == "self" || ident == "super" => {
                    if segments.is_empty() {
                        segments = module.to_vec();
                    }
                    if ident == "super" {
                        segments.pop();
                    }
                }
                TokenTree::Ident(ident) => segments.push(ident.to_string()),
                _ if is_punct(token, '*') => segments.push("*".into()),
                _ => break,
            }
            rest = tail;
            let Some(next) = strip_separator(rest) else { break };
            rest = next;
        }
        let imported_as = match rest {
            _ if !is_use => None,
            [TokenTree::Ident(ident), alias, ..] if ident == "as" => Some(alias.to_string()),
            _ => segments.last().cloned(),
        };
        if !segments.is_empty() {
            self.references.push(Reference { segments, imported_as });
        }
        rest
    }
}

/// Returns the tokens after a leading `::`.
fn strip_separator(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let [TokenTree::Punct(first), second, rest @ ..] = tokens else { return None };
    (first.as_char() == ':' && first.spacing() == Spacing::Joint && is_punct(second, ':')).then_some(rest)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

fn is_visibility_scope(token: &TokenTree) -> bool {
    let text = token.to_string();
    matches!(text.as_str(), "(crate)" | "(super)" | "(self)") || text.starts_with("(in ")
}
