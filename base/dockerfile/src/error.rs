//! The error of parsing and planning.

use std::fmt;

/// A problem in a Dockerfile, or in the options of its build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The first line of the instruction, from 1. It is 0 if no instruction is at fault.
    pub line: u32,
    pub message: String,
}

impl Error {
    /// Sets the line, unless the error has one.
    pub(crate) fn at(self, line: u32) -> Self {
        if self.line == 0 { Self { line, ..self } } else { self }
    }

    pub(crate) fn invalid(subject: &str, value: &str, expected: &str) -> Self {
        format!("invalid {subject} {:?}: use {expected}", summary(value)).into()
    }
}

/// Shortens text to one line of at most 200 characters, without control characters.
pub(crate) fn summary(text: &str) -> String {
    let words = text.split(|character: char| character.is_whitespace() || character.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(197) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self { line: 0, message }
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => formatter.write_str(&self.message),
            line => write!(formatter, "line {line}: {}", self.message),
        }
    }
}

impl std::error::Error for Error {}
