//! Converts between YAML text and JSON values. Parsing goes through untyped values, because typed
//! parsing would turn `name: 123` into a string.

mod compatibility;

use std::borrow::Cow;

use serde_json::Value;
use serde_saphyr::{
    Error as SyntaxError, Location,
    options::{DuplicateKeyPolicy, NonFiniteFloatPolicy, Options},
};

use super::{Error, Problem, json};

/// The maximum number of scalars and brackets that alias expansion may add. Legitimate manifests
/// repeat a few labels, while alias bombs expand to millions.
const REPLAYED_EVENTS_MAX: usize = 10_000;

/// Returns the non-empty documents of a text. A syntax error anywhere fails the whole text, because
/// the part before the error may be a truncated document.
pub(super) fn parse_documents(text: &str) -> Result<Vec<Value>, Error> {
    let text = strip_byte_order_marks(text);
    parse(&text).or_else(|error| match compatibility::rewrite(&text) {
        Some(rewritten) => parse(&rewritten),
        None => Err(error),
    })
}

fn parse(text: &str) -> Result<Vec<Value>, Error> {
    let is_json = text.trim_start().starts_with('{');
    // Tools write concatenated JSON objects, which is not valid YAML.
    let json = is_json.then(|| json::values(text));
    if let Some(Ok(documents)) = json {
        return Ok(documents);
    }
    let mut input = text.as_bytes();
    let mut documents = Vec::new();
    for value in serde_saphyr::read_with_options(&mut input, options()) {
        match value {
            Ok(value) => documents.push(value),
            Err(error) => {
                let is_stray = message(root_cause(&error)).contains(STRAY_CONTENT_ERROR);
                return Err(match json {
                    Some(Err(json_error)) if is_stray => json_error,
                    _ if is_stray => {
                        Error { document: documents.len(), problem: stray_content_problem(&error) }
                    }
                    _ => Error { document: documents.len() + 1, problem: problem(error) },
                });
            }
        }
    }
    Ok(documents)
}

/// The parser's error when content follows the end of a document without a separator.
const STRAY_CONTENT_ERROR: &str = "did not find expected <document start>";

fn stray_content_problem(error: &SyntaxError) -> Problem {
    let location = error.location().unwrap_or(Location::UNKNOWN);
    let problem = "this line is not part of the document above it: check its indentation, or put --- between two documents";
    Problem::Syntax {
        line: location.line(),
        column: location.column(),
        problem: problem.to_owned(),
    }
}

/// Removes the byte order marks that concatenated files leave at the start of each document.
fn strip_byte_order_marks(text: &str) -> Cow<'_, str> {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    if !text.contains(BYTE_ORDER_MARK) {
        return Cow::Borrowed(text);
    }
    let mut after_separator = false;
    let lines = text.split_inclusive('\n').map(|line| {
        let bare = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        let is_separator = bare.trim_end() == "---";
        let output = if is_separator || after_separator { bare } else { line };
        after_separator = is_separator;
        output
    });
    Cow::Owned(lines.collect())
}

const BYTE_ORDER_MARK: char = '\u{feff}';

fn options() -> Options {
    serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::Error,
        // As in YAML 1.2, yes, no, on and off are strings.
        strict_booleans: true,
        // Parsers disagree on whether 0644 is octal or decimal, so each field decides for itself.
        leading_zero_numbers_as_strings: true,
        non_finite_float_policy: NonFiniteFloatPolicy::Reject,
        reject_unsupported_tags: true,
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: REPLAYED_EVENTS_MAX },
    }
}

fn problem(error: SyntaxError) -> Problem {
    let location = error.location().unwrap_or(Location::UNKNOWN);
    let line = location.line();
    let column = location.column();
    let error = root_cause(&error);
    match error {
        SyntaxError::DuplicateMappingKey { key, .. } => {
            Problem::DuplicateField { line, column, field: key.clone().unwrap_or_default() }
        }
        SyntaxError::Budget { .. }
        | SyntaxError::AliasReplayLimitExceeded { .. }
        | SyntaxError::AliasReplayCounterOverflow { .. }
        | SyntaxError::AliasExpansionLimitExceeded { .. }
        | SyntaxError::AliasReplayStackDepthExceeded { .. } => {
            Problem::TooComplex { line, column, problem: message(error) }
        }
        _ => Problem::Syntax { line, column, problem: with_tab_hint(message(error)) },
    }
}

/// Adds a hint to errors about tabs, which are invisible in most editors.
fn with_tab_hint(problem: String) -> String {
    if problem.split_whitespace().any(|word| matches!(word, "tab" | "tabs")) {
        format!("{problem}: indent with spaces, because YAML does not allow tabs")
    } else {
        problem
    }
}

/// Returns the underlying error, without the parser's wrappers for snippets and aliases.
fn root_cause(error: &SyntaxError) -> &SyntaxError {
    match error {
        SyntaxError::AliasError { error, .. } | SyntaxError::WithSnippet { error, .. } => {
            root_cause(error)
        }
        other => other,
    }
}

/// Returns the first line of an error, without the position, which is reported separately.
fn message(error: &SyntaxError) -> String {
    let text = error.to_string();
    let line = text.lines().next().unwrap_or_default();
    line.split_once(" at line ")
        .map_or(line, |(before, _)| before)
        .trim_start_matches("error: ")
        .to_owned()
}

pub(super) fn write(value: &Value) -> String {
    serde_saphyr::to_string(value)
        .unwrap_or_else(|error| format!("# failed to serialize as YAML: {error}\n"))
}
