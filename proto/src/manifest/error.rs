//! The errors of manifest parsing.

use crate::{API_VERSION, kind::UnknownKind, kubernetes};

/// A problem and the document in which it was found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("document {document}: {problem}")]
pub struct Error {
    /// The number of the document, starting at 1. Empty documents are not counted.
    pub document: usize,
    /// The problem.
    #[source]
    pub problem: Problem,
}

/// A problem with a document.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The whole text exceeds the size limit.
    #[error("the text has {bytes} bytes, at most {max} are allowed")]
    FileTooLarge {
        /// The size of the text.
        bytes: usize,
        /// The size limit.
        max: usize,
    },
    /// The text is neither valid YAML nor valid JSON.
    #[error("line {line}, column {column}: {problem}")]
    Syntax {
        /// The line, starting at 1.
        line: u64,
        /// The column, starting at 1.
        column: u64,
        /// The parser's error message.
        problem: String,
    },
    /// A mapping contains the same field twice.
    #[error("line {line}, column {column}: the field {field:?} appears twice: remove one")]
    DuplicateField {
        /// The line, starting at 1.
        line: u64,
        /// The column, starting at 1.
        column: u64,
        /// The name of the field.
        field: String,
    },
    /// Aliases, nesting or repetition would use too many resources to parse.
    #[error("line {line}, column {column}: the document is too complex: {problem}")]
    TooComplex {
        /// The line, starting at 1.
        line: u64,
        /// The column, starting at 1.
        column: u64,
        /// The limit that was exceeded.
        problem: String,
    },
    /// The document is not a mapping.
    #[error("found {found}, expected an object with apiVersion, kind and metadata")]
    NotAnObject {
        /// A description of the value that was found instead.
        found: String,
    },
    /// A required field is missing.
    #[error("{path} is missing")]
    Missing {
        /// The path of the field.
        path: &'static str,
    },
    /// The kind is unknown.
    #[error("kind: {0}")]
    UnknownKind(UnknownKind),
    /// The API version is unknown.
    #[error("apiVersion: {found:?} is unknown: use {API_VERSION}")]
    UnknownVersion {
        /// The version in the manifest.
        found: String,
    },
    /// A Kubernetes manifest uses unsupported fields.
    #[error(transparent)]
    Kubernetes(kubernetes::Refused),
    /// No longer reported: see [`kubernetes::LeftOut`].
    #[error(transparent)]
    LeftOut(kubernetes::LeftOut),
    /// The message has no such field.
    #[error("{path}: unknown field{}", suggestion(.meant.as_deref(), .possible))]
    UnknownField {
        /// The path, including the field itself, such as `spec.containers[0].comand`.
        path: String,
        /// The most similar known field.
        meant: Option<String>,
        /// All fields that are allowed at this position.
        possible: Vec<String>,
    },
    /// A value does not have the type of its field.
    #[error("{path}: {problem}")]
    WrongType {
        /// The path of the field, such as `spec.containers[0].env[1].value`.
        path: String,
        /// A description of the actual and the expected value.
        problem: String,
    },
    /// A problem with one item of a list.
    #[error("items[{index}]: {problem}")]
    InItem {
        /// The index of the item, starting at 0.
        index: usize,
        /// The item's problem.
        problem: Box<Problem>,
    },
    /// The object exceeds the size limit.
    #[error("the object has {bytes} bytes when encoded, at most {max} are allowed")]
    ObjectTooLarge {
        /// The encoded size of the object.
        bytes: usize,
        /// The size limit.
        max: usize,
    },
}

impl Problem {
    /// The path of the field that caused the problem, if there is one.
    #[must_use]
    pub fn field(&self) -> Option<&str> {
        match self {
            Problem::Missing { path } => Some(path),
            Problem::UnknownKind(_) => Some("kind"),
            Problem::UnknownVersion { .. } => Some("apiVersion"),
            Problem::UnknownField { path, .. } | Problem::WrongType { path, .. } => Some(path),
            Problem::InItem { problem, .. } => problem.field(),
            Problem::Kubernetes(refused) => refused.0.first().map(|field| field.path.as_str()),
            Problem::LeftOut(_)
            | Problem::FileTooLarge { .. }
            | Problem::Syntax { .. }
            | Problem::DuplicateField { .. }
            | Problem::TooComplex { .. }
            | Problem::NotAnObject { .. }
            | Problem::ObjectTooLarge { .. } => None,
        }
    }
}

fn suggestion(closest_match: Option<&str>, possible: &[String]) -> String {
    match closest_match {
        Some(name) => format!(": did you mean {name}?"),
        None if possible.is_empty() => String::new(),
        None => format!(": the valid fields are {}", possible.join(", ")),
    }
}
