//! The fields of Kubernetes' messages, from the generated `messages.txt`.

use std::{collections::HashMap, sync::LazyLock};

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u64,
    /// The JSON name. Empty if the fields of its message are inlined.
    pub(super) name: &'static str,
    pub(super) shape: FieldKind,
    pub(super) r#type: Type,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldKind {
    /// A field whose zero value means that it is unset.
    Plain,
    /// A field whose zero value is significant.
    Pointer,
    List,
    Map,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Type {
    Bool,
    Bytes,
    Int,
    IntOrString,
    Json,
    MicroTime,
    Quantity,
    Double,
    /// The schema of a custom resource, which is the only recursive message.
    Schema,
    SchemaOrBool,
    /// A schema, or a list that no structural schema may have.
    SchemaOrList,
    String,
    /// A message that is a list of strings in JSON.
    Strings,
    Time,
    Message(&'static str),
}

static MESSAGES: LazyLock<HashMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let lines = include_str!("messages.txt").lines().filter(|line| !line.starts_with('#'));
    let message = |line: &'static str| {
        let mut words = line.split(' ');
        Some((words.next()?, words.map(parse_field).collect::<Option<_>>()?))
    };
    lines.map(message).collect::<Option<_>>().expect("a test checks that the table parses")
});

/// Returns the fields of a message such as `apps/v1.Deployment`.
pub(super) fn message(name: &str) -> Option<&'static [Field]> {
    MESSAGES.get(name).map(Vec::as_slice)
}

fn parse_field(word: &'static str) -> Option<Field> {
    let (number, rest) = word.split_once(':')?;
    let (name, r#type) = rest.split_once(':')?;
    let shapes = [
        ("*", FieldKind::Pointer),
        ("[]", FieldKind::List),
        ("{}", FieldKind::Map),
        ("", FieldKind::Plain),
    ];
    let (shape, r#type) = shapes
        .into_iter()
        .find_map(|(prefix, shape)| Some((shape, r#type.strip_prefix(prefix)?)))?;
    let r#type = match r#type {
        "bool" => Type::Bool,
        "bytes" => Type::Bytes,
        "int" => Type::Int,
        "double" => Type::Double,
        "schema" => Type::Schema,
        "schemaorbool" => Type::SchemaOrBool,
        "schemaorlist" => Type::SchemaOrList,
        "intorstring" => Type::IntOrString,
        "json" => Type::Json,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "string" => Type::String,
        "strings" => Type::Strings,
        "time" => Type::Time,
        message => Type::Message(message),
    };
    Some(Field { number: number.parse().ok()?, name, shape, r#type })
}

#[cfg(test)]
mod tests {
    use boss_kubernetes::Form;

    use super::*;

    fn check(name: &str, depth: usize) {
        assert!(depth < 16, "{name} contains itself");
        for entry in message(name).unwrap_or_else(|| panic!("{name} is missing")) {
            if let Type::Message(inner) = entry.r#type {
                check(inner, depth + 1);
            }
        }
    }

    #[test]
    fn every_kubernetes_kind_is_complete_and_no_message_contains_itself() {
        MESSAGES.keys().for_each(|name| check(name, 0));
        for form in Form::all().filter(|form| form.api_version() != boss_proto::API_VERSION) {
            check(&format!("{}.{}", form.api_version(), form.kind()), 0);
        }
    }
}
