//! Generates the field tables and accessors that `src/json.rs` works with.

use std::{collections::BTreeSet, fmt::Write};

use heck::{ToShoutySnakeCase, ToSnakeCase, ToUpperCamelCase};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

use crate::{Result, rust_path};

/// Returns the code for the listed types of `boss.v1`, and for the types that are nested in them.
pub(crate) fn generate(
    descriptors: &FileDescriptorSet,
    types: &BTreeSet<String>,
) -> Result<String> {
    let mut code = String::new();
    let is_listed = |name: &str| types.contains(&format!(".boss.v1.{name}"));
    for file in descriptors.file.iter().filter(|file| file.package() == "boss.v1") {
        for message in file.message_type.iter().filter(|message| is_listed(message.name())) {
            write_message(&mut code, ".boss.v1", message)?;
        }
        for descriptor in file.enum_type.iter().filter(|descriptor| is_listed(descriptor.name())) {
            write_enum(&mut code, ".boss.v1", descriptor)?;
        }
    }
    Ok(code)
}

fn write_enum(code: &mut String, scope: &str, descriptor: &EnumDescriptorProto) -> Result<()> {
    let name = format!("{scope}.{}", descriptor.name());
    let constant = name.to_shouty_snake_case();
    let (names, numbers): (Vec<_>, Vec<_>) =
        descriptor.value.iter().map(|value| (value.name(), value.number())).unzip();
    writeln!(code, "static {constant}: Variants = (&{names:?}, &{numbers:?});")?;
    Ok(writeln!(code, "impl_serde!({}, &{constant});", rust_path(&name))?)
}

fn write_message(code: &mut String, scope: &str, message: &DescriptorProto) -> Result<()> {
    let name = format!("{scope}.{}", message.name());
    let (oneof_fields, plain_fields): (Vec<_>, Vec<_>) =
        message.field.iter().partition(|field| oneof_index(field).is_some());
    let mut keys = Vec::new();
    let [mut table, mut visits, mut arms] = [const { String::new() }; 3];
    for (position, field) in plain_fields.iter().chain(&oneof_fields).enumerate() {
        let member = oneof_index(field).map_or(position, |index| plain_fields.len() + index);
        if member >= u128::BITS as usize {
            return Err(format!("{name} has too many fields for its JSON form").into());
        }
        let Accessors { is_optional, visit, mutable } = accessors(&name, message, field)?;
        let number = field.number();
        let mut field_keys = vec![field.name(), field.json_name()];
        field_keys.dedup();
        keys.extend(&field_keys);
        let json_key = keys.len() - 1;
        let row = format!(
            "Field {{ number: {number}, json_key: {json_key}, member: {member}, is_optional: {is_optional} }},"
        );
        table += &row.repeat(field_keys.len());
        writeln!(visits, "{visit}")?;
        writeln!(arms, "{number} => Some({mutable}),")?;
    }
    let path = rust_path(&name);
    let keys: &[&str] = &keys;
    writeln!(
        code,
        "impl_serde!({path});
impl Message for {path} {{
fn schema(&self) -> &'static Schema {{ &Schema {{ name: {:?}, keys: &{keys:?}, fields: &[{table}] }} }}
fn visit_fields(&self, visit: &mut dyn FnMut(&'static str, Ref<'_>)) {{\n{visits}}}
fn field_mut(&mut self, number: u32) -> Option<Mut<'_>> {{ match number {{\n{arms}_ => None }} }}
}}",
        &name[1..]
    )?;
    for nested in message.nested_type.iter().filter(|nested| !is_map_entry(nested)) {
        write_message(code, &name, nested)?;
    }
    message.enum_type.iter().try_for_each(|nested| write_enum(code, &name, nested))
}

/// The code that reaches one field.
struct Accessors {
    is_optional: bool,
    /// A statement that passes the field to `visit`, if it is set.
    visit: String,
    /// An expression that marks the field as set, and yields it as a `Mut`.
    mutable: String,
}

fn accessors(
    message_name: &str,
    message: &DescriptorProto,
    field: &FieldDescriptorProto,
) -> Result<Accessors> {
    let member = format!("self.r#{}", field.name().to_snake_case());
    let is_optional = field.oneof_index.is_some()
        || (field.r#type() == Type::Message && field.label() != Label::Repeated);
    let (condition, value, mutable) = if field.r#type() == Type::Enum {
        if is_optional || field.label() == Label::Repeated {
            let problem = "an optional or repeated enum has no JSON form: use a string";
            return Err(format!("{message_name}.{}: {problem}", field.name()).into());
        }
        let variants = field.type_name().to_shouty_snake_case();
        (
            format!("{member} != 0"),
            format!("Ref::Enum(&{variants}, {member})"),
            format!("Mut::Enum(&{variants}, &mut {member})"),
        )
    } else if let Some(index) = oneof_index(field) {
        let oneof = message.oneof_decl[index].name();
        let member = format!("self.r#{}", oneof.to_snake_case());
        let oneof = rust_path(&format!("{message_name}.{oneof}"));
        let variant = format!("{oneof}::{}", field.name().to_upper_camel_case());
        (
            format!("let Some({variant}(value)) = &{member}"),
            "value.json_ref()".to_owned(),
            format!(
                "{{ {member} = Some({variant}(Default::default())); \
                 let Some({variant}(value)) = &mut {member} else {{ return None }}; value.json_mut() }}"
            ),
        )
    } else if is_optional {
        (
            format!("let Some(value) = &{member}"),
            "value.json_ref()".to_owned(),
            format!("{member}.insert(Default::default()).json_mut()"),
        )
    } else if field.label() == Label::Repeated {
        let is_map = message.nested_type.iter().any(|nested| {
            is_map_entry(nested) && field.type_name() == format!("{message_name}.{}", nested.name())
        });
        let shape = if is_map { "Map" } else { "List" };
        (
            format!("!{member}.is_empty()"),
            format!("Ref::{shape}(&{member})"),
            format!("Mut::{shape}(&mut {member})"),
        )
    } else {
        let condition = match field.r#type() {
            Type::String | Type::Bytes => format!("!{member}.is_empty()"),
            Type::Bool => member.clone(),
            Type::Double => format!("{member} != 0.0"),
            _ => format!("{member} != 0"),
        };
        (condition, format!("{member}.json_ref()"), format!("{member}.json_mut()"))
    };
    let visit = format!("if {condition} {{ visit({:?}, {value}); }}", field.json_name());
    Ok(Accessors { is_optional, visit, mutable })
}

/// The oneof that the field belongs to. That of an `optional` field exists only in the descriptor.
fn oneof_index(field: &FieldDescriptorProto) -> Option<usize> {
    field.oneof_index.filter(|_| !field.proto3_optional()).and_then(|index| index.try_into().ok())
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}
