//! The fields and types of each form: Boss's messages, with the table of differences applied.

use std::{
    collections::{BTreeMap, HashMap},
    sync::LazyLock,
};

use boss_proto::{
    kind::Kind,
    kubernetes::table::{self, Fate, Rules},
    schema::{self as proto_schema, Shape},
};
use serde_json::{Map, Value};

use crate::events_v1;

/// The messages that have Kubernetes' form in both schemas.
const METADATA: [&str; 2] = ["ObjectMeta", "OwnerReference"];
/// The table's wildcard for any other key.
const ANY_KEY: &str = "*";

/// The API whose fields an object has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schema {
    Kubernetes,
    /// The fields of `boss.dev/v1`.
    Native,
}

#[derive(Debug)]
pub(crate) struct Message {
    /// The message name. Empty for an object that the table describes inline.
    pub name: &'static str,
    pub description: &'static str,
    pub fields: BTreeMap<&'static str, Field>,
    /// The field that describes all other keys, if other keys are allowed.
    pub additional: Option<Field>,
    pub rules: &'static Rules,
}

#[derive(Debug)]
pub(crate) struct Field {
    pub field_type: Type,
    pub origin: Origin,
    pub description: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Both Boss and Kubernetes have the field.
    Shared,
    /// A second name of a shared field.
    Alias,
    /// Only Boss has the field.
    Extension,
    /// Only Kubernetes has the field.
    KubernetesOnly(Fate),
}

#[derive(Debug)]
pub(crate) enum Type {
    String,
    Bytes,
    Boolean,
    Int32,
    /// A stored integer, whose range the manifest reader checks.
    Integer,
    /// A 64-bit integer, which protobuf's JSON mapping writes as a string.
    Long,
    IntOrString,
    Quantity,
    Time,
    MicroTime,
    Any,
    List(Box<Type>),
    Map(Box<Type>),
    Named(Schema, &'static str),
    Inline(Box<Message>),
}

impl Type {
    /// The message of a value of this type.
    pub(crate) fn message(&self) -> Option<&Message> {
        if let Self::Named(schema, name) = self {
            return Some(schema.message(name));
        }
        if let Self::Inline(message) = self { Some(message) } else { None }
    }

    /// The message of the items of a list.
    pub(crate) fn item_message(&self) -> Option<&Message> {
        if let Self::List(item) = self { item.message() } else { None }
    }
}

impl Message {
    pub(crate) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.get(name).or(self.additional.as_ref())
    }
}

type Messages = HashMap<&'static str, Message>;

impl Schema {
    pub(crate) fn message(self, name: &str) -> &'static Message {
        static KUBERNETES: LazyLock<Messages> = LazyLock::new(|| Schema::Kubernetes.compile());
        static NATIVE: LazyLock<Messages> = LazyLock::new(|| Schema::Native.compile());
        let messages = match self {
            Self::Kubernetes => &KUBERNETES,
            Self::Native => &NATIVE,
        };
        messages.get(name).expect("every message that is reachable from a kind was compiled")
    }

    fn compile(self) -> Messages {
        let mut pending = Kind::ALL.map(Kind::as_str).to_vec();
        pending.extend(["HorizontalPodAutoscalerV1", "Scale", events_v1::MESSAGE]);
        let mut messages = Messages::new();
        while let Some(name) = pending.pop() {
            if !messages.contains_key(name) {
                let message = Compiler { schema: self, pending: &mut pending }.message(name);
                messages.insert(name, message);
            }
        }
        messages
    }
}

struct Compiler<'a> {
    schema: Schema,
    /// The names of referenced messages that have yet to be compiled.
    pending: &'a mut Vec<&'static str>,
}

impl Compiler<'_> {
    fn message(&mut self, name: &'static str) -> Message {
        if name == events_v1::MESSAGE {
            let mut event = self.message("Event");
            for (core, renamed) in events_v1::RENAMED {
                if let Some(field) = event.fields.remove(core) {
                    event.fields.insert(renamed, field);
                }
            }
            return Message { name, ..event };
        }
        let has_rules = self.schema == Schema::Kubernetes || METADATA.contains(&name);
        let rules = table::rules(if has_rules { name } else { "" });
        let stored = proto_schema::message(name);
        let mut fields = BTreeMap::new();
        for field in stored.into_iter().flat_map(|message| &message.fields) {
            for (name, origin) in names_of(rules, &field.name) {
                let field_type = match rules.types.get(ANY_KEY) {
                    Some(notation) => self.parse_notation(notation),
                    None => self.stored_type(field),
                };
                fields.insert(name, Field { field_type, origin, description: &field.comment });
            }
        }
        for (name, notation) in &rules.types {
            let origin = rules
                .foreign
                .get(name)
                .map_or(Origin::Shared, |fate| Origin::KubernetesOnly(*fate));
            let description = fields.get(name.as_str()).map_or("", |field| field.description);
            fields.insert(
                name.as_str(),
                Field { field_type: self.parse_notation(notation), origin, description },
            );
        }
        let description = stored.map_or("", |message| &message.comment);
        Message { name, description, additional: fields.remove(ANY_KEY), fields, rules }
    }

    fn stored_type(&mut self, field: &'static proto_schema::Field) -> Type {
        let base_type = match &field.of {
            proto_schema::Type::Text => Type::String,
            proto_schema::Type::Bytes => Type::Bytes,
            proto_schema::Type::Bool => Type::Boolean,
            proto_schema::Type::Whole { max, .. } if *max > u64::from(u32::MAX) => Type::Long,
            proto_schema::Type::Whole { .. } => Type::Integer,
            proto_schema::Type::Time => Type::Time,
            proto_schema::Type::Message(name) => self.named(name),
            proto_schema::Type::Other => Type::Any,
        };
        match field.shape {
            Shape::One => base_type,
            Shape::List => Type::List(base_type.into()),
            Shape::Map => Type::Map(base_type.into()),
        }
    }

    /// Parses a type in the table's notation.
    fn parse_notation(&mut self, written: &'static Value) -> Type {
        match written {
            Value::Array(_) => Type::List(self.parse_notation(&written[0]).into()),
            Value::Object(fields) => match fields.get(ANY_KEY) {
                Some(value) => Type::Map(self.parse_notation(value).into()),
                None => Type::Inline(self.inline(fields).into()),
            },
            scalar => match scalar.as_str().unwrap_or("any") {
                "string" => Type::String,
                "integer" => Type::Int32,
                "boolean" => Type::Boolean,
                "quantity" => Type::Quantity,
                "intOrString" => Type::IntOrString,
                "time" => Type::Time,
                "microTime" => Type::MicroTime,
                "any" => Type::Any,
                name => self.named(name),
            },
        }
    }

    fn inline(&mut self, fields: &'static Map<String, Value>) -> Message {
        let field = |(name, notation): (&'static String, &'static Value)| {
            let field_type = self.parse_notation(notation);
            (name.as_str(), Field { field_type, origin: Origin::Shared, description: "" })
        };
        let fields = fields.iter().map(field).collect();
        Message { name: "", description: "", fields, additional: None, rules: table::rules("") }
    }

    fn named(&mut self, name: &'static str) -> Type {
        self.pending.push(name);
        Type::Named(self.schema, name)
    }
}

/// Returns the names under which a Boss field appears.
fn names_of(rules: &'static Rules, stored_name: &'static str) -> Vec<(&'static str, Origin)> {
    if rules.internal.contains(&stored_name) {
        return Vec::new();
    }
    let name = rules
        .renamed
        .iter()
        .find(|(_, boss_name)| *boss_name == stored_name)
        .map_or(stored_name, |(name, _)| name);
    let origin = if rules.own.contains(&stored_name) { Origin::Extension } else { Origin::Shared };
    let aliases = rules.aliases.iter().filter(|(_, boss_name)| *boss_name == stored_name);
    aliases.map(|(alias, _)| (*alias, Origin::Alias)).chain([(name, origin)]).collect()
}
