//! Regular expressions in Go's syntax, which schemas, rules and Docker's filters are written in.

use std::{
    collections::HashMap,
    iter::Peekable,
    str::Chars,
    sync::{Arc, LazyLock, Mutex, PoisonError},
};

use regex::{Regex, RegexBuilder};

const PATTERN_BYTES_MAX: usize = 16 * 1024;
const COMPILED_BYTES_MAX: usize = 2 << 20;
const CACHED_MAX: usize = 256;
const COMPILE_STEPS: usize = 20_000;

/// Schemas repeat a few patterns many times, and a rule names its pattern on every evaluation.
static CACHE: LazyLock<Mutex<HashMap<String, Arc<Regex>>>> = LazyLock::new(Mutex::default);

/// The number of steps that [`compile`] would take now.
pub(crate) fn compile_cost(source: &str) -> usize {
    if cached(source).is_some() { 1 } else { COMPILE_STEPS }
}

fn cached(source: &str) -> Option<Arc<Regex>> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(source).cloned()
}

/// Compiles a pattern, or takes it from the cache.
pub fn compile(source: &str) -> Result<Arc<Regex>, regex::Error> {
    if let Some(regex) = cached(source) {
        return Ok(regex);
    }
    if source.len() > PATTERN_BYTES_MAX {
        return Err(regex::Error::CompiledTooBig(PATTERN_BYTES_MAX));
    }
    let regex =
        Arc::new(RegexBuilder::new(&translate(source)).size_limit(COMPILED_BYTES_MAX).build()?);
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if cache.len() >= CACHED_MAX {
        cache.clear();
    }
    cache.insert(source.to_owned(), regex.clone());
    Ok(regex)
}

/// Rewrites what the `regex` crate reads differently: in Go, `\w` and `\d` are ASCII, a brace that
/// starts no repetition is a literal, and classes have neither nesting nor set operators.
fn translate(source: &str) -> String {
    let mut output = String::new();
    let mut input = source.chars().peekable();
    while let Some(character) = input.next() {
        match character {
            '\\' => output += &translate_escape(&mut input),
            '[' => translate_class(&mut input, &mut output),
            '{' if !is_repetition(input.clone()) => output += r"\{",
            other => output.push(other),
        }
    }
    output
}

fn is_repetition(mut input: Peekable<Chars<'_>>) -> bool {
    input.next().is_some_and(|first| first.is_ascii_digit())
        && input.find(|next| !next.is_ascii_digit() && *next != ',') == Some('}')
}

fn translate_escape(input: &mut Peekable<Chars<'_>>) -> String {
    match input.next() {
        Some('d') => "[0-9]".to_owned(),
        Some('D') => "[^0-9]".to_owned(),
        Some('w') => "[0-9A-Za-z_]".to_owned(),
        Some('W') => "[^0-9A-Za-z_]".to_owned(),
        Some('s') => r"[\t\n\f\r ]".to_owned(),
        Some('S') => r"[^\t\n\f\r ]".to_owned(),
        Some(letter @ ('b' | 'B')) => format!(r"(?-u:\{letter})"),
        Some(letter @ ('p' | 'P' | 'x')) if input.peek() == Some(&'{') => {
            format!(r"\{letter}{}}}", input.take_while(|next| *next != '}').collect::<String>())
        }
        Some('Q') => {
            let mut quoted = String::new();
            while let Some(next) = input.next() {
                if next == '\\' && input.next_if_eq(&'E').is_some() {
                    break;
                }
                quoted.push(next);
            }
            regex::escape(&quoted)
        }
        Some(letter) if letter.is_alphanumeric() => format!(r"\{letter}"),
        Some(other) => regex::escape(&other.to_string()),
        None => r"\".to_owned(),
    }
}

fn translate_class(input: &mut Peekable<Chars<'_>>, output: &mut String) {
    output.push('[');
    output.extend(input.next_if_eq(&'^'));
    let start = output.len();
    let mut can_start_range = false;
    let mut in_range = false;
    while let Some(character) = input.next() {
        let item = match character {
            ']' if output.len() > start => return output.push(']'),
            '-' if can_start_range && input.peek() != Some(&']') => "-".to_owned(),
            '[' if is_named_class(input.clone()) => {
                format!("[{}]", input.take_while(|next| *next != ']').collect::<String>())
            }
            '\\' => translate_escape(input),
            other => regex::escape(&other.to_string()),
        };
        let is_class = ["[", r"\p", r"\P"].iter().any(|prefix| item.starts_with(prefix));
        can_start_range = !in_range && !is_class && item != "-";
        in_range = item == "-";
        *output += &item;
    }
}

/// Whether the input continues as `[:alpha:]` does after its bracket.
fn is_named_class(mut input: Peekable<Chars<'_>>) -> bool {
    input.next() == Some(':')
        && input.find(|next| !next.is_ascii_lowercase() && *next != '^') == Some(':')
        && input.next() == Some(']')
}
