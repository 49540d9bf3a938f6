//! Field errors in the form of the causes of a Kubernetes `Status`.

use std::fmt::{self, Display};

use serde_json::Value;

/// The number of errors that are reported for one object or schema.
const ERRORS_MAX: usize = 100;
/// Longer messages are truncated, because they quote the caller's values.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// An error in one field of an object or a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {message}")]
pub struct FieldError {
    /// The path of the field, such as `spec.ports[0].name`. Empty for the root.
    pub field: String,
    /// The type of the error.
    pub reason: Reason,
    /// The description, such as `Required value`.
    pub message: String,
}

/// The type of a [`FieldError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The value violates a constraint or a rule.
    Invalid,
    /// The value has the wrong type or format.
    TypeInvalid,
    /// The field is missing.
    Required,
    /// The field must not be set.
    Forbidden,
    /// The value is not in the enum.
    NotSupported,
    /// The list already has this item or key.
    Duplicate,
    /// The string is too long.
    TooLong,
    /// The list or map is too large.
    TooMany,
}

impl Reason {
    /// The `reason` of a cause.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Invalid => "FieldValueInvalid",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Required => "FieldValueRequired",
            Self::Forbidden => "FieldValueForbidden",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::Required => "Required value",
            Self::Forbidden => "Forbidden",
            Self::NotSupported => "Unsupported value",
            Self::Duplicate => "Duplicate value",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
        }
    }
}

/// The path of a field. It is formatted only if there is an error.
#[derive(Clone, Copy)]
pub(crate) enum Path<'a> {
    Root,
    Field(&'a Path<'a>, &'a str),
    Key(&'a Path<'a>, &'a str),
    Index(&'a Path<'a>, usize),
}

impl Path<'_> {
    pub(crate) fn field<'a>(&'a self, name: &'a str) -> Path<'a> {
        Path::Field(self, name)
    }
}

impl Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Names come from the caller, and every error below one repeats it.
        match self {
            Self::Root => Ok(()),
            Self::Field(Self::Root, name) => write!(f, "{name:.320}"),
            Self::Field(parent, name) => write!(f, "{parent}.{name:.320}"),
            Self::Key(parent, key) => write!(f, "{parent}[{key:.320}]"),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

/// A bounded list of errors.
#[derive(Default)]
pub(crate) struct Errors(pub(crate) Vec<FieldError>);

impl Errors {
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= ERRORS_MAX
    }

    pub(crate) fn add(&mut self, path: impl Display, reason: Reason, detail: impl Display) {
        if self.is_full() {
            return;
        }
        let detail = detail.to_string();
        let separator = if detail.is_empty() { "" } else { ": " };
        let mut message = format!("{}{separator}{detail}", reason.prefix());
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.0.push(FieldError { field: path.to_string(), reason, message });
    }

    /// Adds an `Invalid value` error that quotes a scalar, or the type of any other value.
    pub(crate) fn invalid(&mut self, path: impl Display, value: &Value, detail: impl Display) {
        let value = match value {
            Value::Array(_) => &Value::from("array"),
            Value::Object(_) => &Value::from("object"),
            Value::String(text) if text.len() > MESSAGE_BYTES_MAX / 2 => &Value::from("string"),
            scalar => scalar,
        };
        self.add(path, Reason::Invalid, format_args!("{value}: {detail}"));
    }
}
