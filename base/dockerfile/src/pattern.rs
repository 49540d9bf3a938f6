//! Wildcards: of `COPY` sources, `.dockerignore` and variable substitution. Matching never backtracks.

/// One element of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Token {
    Literal(char),
    /// One character that is in one of the ranges, or, if negated, in none.
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
    /// Any text without a slash.
    Star,
    /// Any text.
    Anything,
    /// Any number of directories, each with its slash.
    Directories,
}

/// For each length from 0 to that of `text`, whether the pattern matches the prefix of that length.
pub(crate) fn matching_prefixes(tokens: &[Token], text: &[char]) -> Vec<bool> {
    let mut ends = vec![false; text.len() + 1];
    ends[0] = true;
    for token in tokens {
        let mut previous = ends[0];
        let mut any_earlier = previous;
        ends[0] &= !matches!(token, Token::Literal(_) | Token::Class { .. });
        for (index, character) in text.iter().enumerate() {
            let current = ends[index + 1];
            ends[index + 1] = match token {
                Token::Literal(literal) => previous && literal == character,
                Token::Class { negated, ranges } => {
                    previous
                        && ranges.iter().any(|(low, high)| (low..=high).contains(&character))
                            != *negated
                }
                Token::Star => current || (ends[index] && *character != '/'),
                Token::Anything => current || any_earlier,
                Token::Directories => current || (any_earlier && *character == '/'),
            };
            previous = current;
            any_earlier |= current;
        }
        if !any_earlier {
            break;
        }
    }
    ends
}

fn tokenize(pattern: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let last_bracket = pattern.rfind(']');
    let mut rest = pattern;
    while let Some(first) = rest.chars().next() {
        let is_closed = last_bracket > Some(pattern.len() - rest.len());
        let (token, length) = match first {
            '*' if rest.starts_with("**/") => (Token::Directories, 3),
            '*' if rest == "**" => (Token::Anything, 2),
            '*' if rest.starts_with("**") && tokens.is_empty() => (Token::Anything, 2),
            '*' => (Token::Star, 1),
            '?' => (Token::Class { negated: true, ranges: vec![('/', '/')] }, 1),
            '[' if is_closed => {
                let end = rest.find(']').expect("a bracket follows");
                (class(&rest[1..end]), end + 1)
            }
            '\\' => match rest[1..].chars().next() {
                Some(escaped) => (Token::Literal(escaped), 1 + escaped.len_utf8()),
                None => (Token::Literal('\\'), 1),
            },
            literal => (Token::Literal(literal), literal.len_utf8()),
        };
        tokens.push(token);
        rest = &rest[length..];
    }
    tokens
}

fn class(members: &str) -> Token {
    let negated = members.starts_with('^');
    let members: Vec<char> = members.chars().skip(negated.into()).collect();
    let mut ranges = Vec::new();
    let mut rest = &members[..];
    loop {
        let (range, length) = match *rest {
            ['\\', single, ..] => ((single, single), 2),
            [low, '-', high, ..] => ((low, high), 3),
            [single, ..] => ((single, single), 1),
            [] => return Token::Class { negated, ranges },
        };
        ranges.push(range);
        rest = &rest[length..];
    }
}

fn matches_path_or_parent(tokens: &[Token], path: &[char]) -> bool {
    let ends = matching_prefixes(tokens, path);
    (1..=path.len()).any(|end| ends[end] && path.get(end).is_none_or(|next| *next == '/'))
}

/// Resolves `.`, `..` and repeated slashes as if from the root, and removes outer slashes.
pub(crate) fn normalize(path: &str) -> String {
    let mut components = Vec::new();
    for component in path.split('/') {
        match component {
            "" | "." => {}
            ".." => drop(components.pop()),
            name => components.push(name),
        }
    }
    components.join("/")
}

/// Whether `pattern` has an unescaped `*`, `?` or `[...]`.
pub fn has_wildcards(pattern: &str) -> bool {
    tokenize(pattern).iter().any(|token| !matches!(token, Token::Literal(_)))
}

/// Whether `pattern` matches all of `name`.
pub fn matches(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    matching_prefixes(&tokenize(pattern), &name)[name.len()]
}

/// Whether the source `pattern` matches `path` or one of its parents. Both start at the root.
pub fn selects(pattern: &str, path: &str) -> bool {
    let pattern = normalize(pattern);
    let path: Vec<char> = path.trim_matches('/').chars().collect();
    pattern.is_empty() || matches_path_or_parent(&tokenize(&pattern), &path)
}

/// Patterns that exclude paths. The last one that matches decides, and `!` marks an exception.
#[derive(Debug, Clone, Default)]
pub struct Patterns(Vec<Rule>);

#[derive(Debug, Clone)]
struct Rule {
    is_exception: bool,
    tokens: Vec<Token>,
}

impl Patterns {
    /// Compiles patterns. An unclosed bracket stands for itself.
    pub fn new(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let rule = |pattern: &str| {
            let exception = pattern.strip_prefix('!');
            let tokens = tokenize(&normalize(exception.unwrap_or(pattern).trim()));
            Rule { is_exception: exception.is_some(), tokens }
        };
        let rules = patterns.into_iter().map(|pattern| rule(pattern.as_ref().trim()));
        Self(rules.filter(|rule| !rule.tokens.is_empty()).collect())
    }

    /// Compiles the contents of a `.dockerignore` file.
    pub fn from_dockerignore(text: &str) -> Self {
        Self::new(text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#')))
    }

    /// Whether the relative `path` is excluded.
    pub fn matches(&self, path: &str) -> bool {
        let path: Vec<char> = path.trim_matches('/').chars().collect();
        let last = self.0.iter().rfind(|rule| matches_path_or_parent(&rule.tokens, &path));
        last.is_some_and(|rule| !rule.is_exception)
    }

    /// Whether an exception may match below `directory`, which must then be read even if it is excluded.
    pub fn has_exception_below(&self, directory: &str) -> bool {
        let prefix: Vec<char> = directory.chars().chain(['/']).collect();
        self.0.iter().filter(|rule| rule.is_exception).any(|rule| {
            let mut pairs = rule.tokens.iter().zip(&prefix);
            let difference =
                pairs.find(|(token, character)| **token != Token::Literal(**character));
            !matches!(difference, Some((Token::Literal(_), _)))
        })
    }
}
