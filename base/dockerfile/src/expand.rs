//! Expands variables, quotes and escapes in the arguments of instructions.

use std::{cell::Cell, collections::BTreeMap, iter::Peekable, str::Chars};

use crate::{
    Error,
    error::summary,
    pattern::{Token, matching_prefixes},
};

/// The maximum nesting of `${A:-${B}}`.
const DEPTH_MAX: usize = 32;

pub(crate) type Variables = BTreeMap<String, String>;

/// Limits the bytes that planning copies and compares, since `ENV A=$A$A` grows exponentially.
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    const MIB: usize = 16;

    pub(crate) fn new() -> Self {
        Self(Cell::new(Self::MIB << 20))
    }

    pub(crate) fn spend(&self, bytes: usize) -> Result<(), Error> {
        self.0.set(self.0.get().saturating_sub(bytes));
        if self.is_spent() {
            return Err(format!(
                "the Dockerfile expands to more than {} MiB: use fewer or shorter variables",
                Self::MIB
            )
            .into());
        }
        Ok(())
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.0.get() == 0
    }
}

/// The variables and the escape character that apply to one instruction.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) variables: &'a Variables,
    pub(crate) escape: char,
    pub(crate) budget: &'a Budget,
}

impl Scope<'_> {
    pub(crate) fn expand(self, word: &str) -> Result<String, Error> {
        self.run(word, true)
    }

    /// Expands a heredoc, in which quotes are ordinary characters.
    pub(crate) fn expand_heredoc(self, content: &str) -> Result<String, Error> {
        Scope { escape: '\\', ..self }.run(content, false)
    }

    fn run(self, text: &str, has_quotes: bool) -> Result<String, Error> {
        self.budget.spend(text.len())?;
        let mut expansion =
            Expansion { scope: self, input: text.chars().peekable(), has_quotes, depth: 0 };
        expansion
            .until(None, false)
            .map_err(|error| format!("in {:?}: {error}", summary(text)).into())
    }
}

struct Expansion<'a> {
    scope: Scope<'a>,
    input: Peekable<Chars<'a>>,
    has_quotes: bool,
    depth: usize,
}

impl Expansion<'_> {
    /// The next character, or `None` at `end`.
    fn next_before(&mut self, end: Option<char>) -> Result<Option<char>, Error> {
        match (self.input.next(), end) {
            (None, Some(end)) => Err(format!("the closing {end} is missing").into()),
            (next, _) => Ok(next.filter(|_| next != end)),
        }
    }

    fn skip(&mut self, expected: char) -> bool {
        self.input.next_if_eq(&expected).is_some()
    }

    fn until(&mut self, end: Option<char>, keep_escapes: bool) -> Result<String, Error> {
        let mut output = String::new();
        while let Some(character) = self.next_before(end)? {
            match character {
                '$' => output += &self.variable()?,
                '"' | '\'' if self.has_quotes => output += &self.quoted(character)?,
                _ if character == self.scope.escape => {
                    output.extend(keep_escapes.then_some('\\'));
                    output.extend(self.input.next());
                }
                _ => output.push(character),
            }
        }
        Ok(output)
    }

    fn quoted(&mut self, quote: char) -> Result<String, Error> {
        let escape = self.scope.escape;
        let mut output = String::new();
        while let Some(character) = self.next_before(Some(quote))? {
            match (quote, character) {
                ('"', '$') => output += &self.variable()?,
                ('"', _) if character == escape => {
                    let escaped = self.input.next_if(|next| ['"', '$', escape].contains(next));
                    output.push(escaped.unwrap_or(escape));
                }
                _ => output.push(character),
            }
        }
        Ok(output)
    }

    fn name(&mut self) -> String {
        if let Some(special) = self.input.next_if(|next| "@*#?-$!".contains(*next)) {
            return special.into();
        }
        let is_positional = self.input.peek().is_some_and(char::is_ascii_digit);
        let continues = |next: &char| {
            if is_positional {
                next.is_ascii_digit()
            } else {
                next.is_alphanumeric() || *next == '_'
            }
        };
        std::iter::from_fn(|| self.input.next_if(continues)).collect()
    }

    /// Expands what follows a dollar sign.
    fn variable(&mut self) -> Result<String, Error> {
        let has_braces = self.skip('{');
        let name = self.name();
        if name.is_empty() {
            return if has_braces {
                Err("a variable name must follow ${".into())
            } else {
                Ok("$".into())
            };
        }
        let value = self.scope.variables.get(&name).map(String::as_str);
        self.scope.budget.spend(value.map_or(0, str::len))?;
        if !has_braces || self.skip('}') {
            return Ok(value.unwrap_or_default().to_owned());
        }
        if self.depth == DEPTH_MAX {
            return Err(format!("variables are nested more than {DEPTH_MAX} deep").into());
        }
        self.depth += 1;
        let modified = self.modify(&name, value);
        self.depth -= 1;
        modified
    }

    fn modify(&mut self, name: &str, value: Option<&str>) -> Result<String, Error> {
        let has_colon = self.skip(':');
        let value = value.filter(|value| !(has_colon && value.is_empty()));
        match self.next_before(Some('}'))? {
            Some(operator @ ('-' | '+' | '?')) => {
                let word = self.until(Some('}'), false)?;
                match (operator, value) {
                    ('-', None) | ('+', Some(_)) => Ok(word),
                    ('?', None) => {
                        Err(format!("{} needs a value: set it with --build-arg", summary(name))
                            .into())
                    }
                    _ => Ok(value.unwrap_or_default().to_owned()),
                }
            }
            Some(operator @ ('#' | '%')) if !has_colon => {
                self.trim(operator, value.unwrap_or_default())
            }
            Some('/') if !has_colon => self.replace(value.unwrap_or_default()),
            _ => Err("unsupported modifier: use one of :- - :+ + :? ? # ## % %% / //".into()),
        }
    }

    fn pattern(&mut self, end: char) -> Result<Vec<Token>, Error> {
        let text = self.until(Some(end), true)?;
        self.scope.budget.spend(text.len() * size_of::<Token>())?;
        let mut characters = text.chars();
        let next_token = || {
            Some(match characters.next()? {
                '*' => Token::Anything,
                '?' => Token::Class { negated: true, ranges: Vec::new() },
                '\\' => Token::Literal(characters.next()?),
                literal => Token::Literal(literal),
            })
        };
        Ok(std::iter::from_fn(next_token).collect())
    }

    /// The length of the shortest or longest prefix of `text` that matches.
    fn match_length(
        &self,
        pattern: &[Token],
        text: &[char],
        longest: bool,
    ) -> Result<usize, Error> {
        self.scope.budget.spend((pattern.len() + 1).saturating_mul(text.len()))?;
        let ends = matching_prefixes(pattern, text);
        let mut lengths = (0..ends.len()).filter(|length| ends[*length]);
        Ok(if longest { lengths.next_back() } else { lengths.next() }.unwrap_or(0))
    }

    fn trim(&mut self, operator: char, value: &str) -> Result<String, Error> {
        let longest = self.skip(operator);
        let mut pattern = self.pattern('}')?;
        let mut text: Vec<char> = value.chars().collect();
        if operator == '%' {
            pattern.reverse();
            text.reverse();
        }
        let rest = text[self.match_length(&pattern, &text, longest)?..].iter();
        Ok(if operator == '%' { rest.rev().collect() } else { rest.collect() })
    }

    fn replace(&mut self, value: &str) -> Result<String, Error> {
        let all = self.skip('/');
        let pattern = self.pattern('/')?;
        let replacement = self.until(Some('}'), true)?;
        let text: Vec<char> = value.chars().collect();
        let mut output = String::new();
        let mut rest = &text[..];
        while let Some(first) = rest.first() {
            let length = self.match_length(&pattern, rest, true)?;
            rest = &rest[length.max(1)..];
            if length == 0 {
                output.push(*first);
                continue;
            }
            self.scope.budget.spend(replacement.len())?;
            output += &replacement;
            if !all {
                break;
            }
        }
        output.extend(rest);
        Ok(output)
    }
}
