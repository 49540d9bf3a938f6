//! Generates the reference pages (commands, configuration keys, object fields, metrics) from the
//! code and compares them with the committed ones. `make reference` rewrites them.

mod classes;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write,
    fs,
    path::Path,
};

use boss_base::{
    metric_definitions::{node, raft, server, verify},
    telemetry::Definition,
};
use boss_proto::{
    kind::Kind,
    kubernetes::{self, Becomes},
    manifest,
    schema::{self, Field, Message, Shape, Type},
};
use bossctl_args::Cli;
use clap::{Arg, ArgAction, Command, CommandFactory};
use serde::Deserialize;

/// Set it to write the pages instead of comparing them.
const WRITE_VARIABLE: &str = "BOSS_WRITE_REFERENCE";
/// The header of the alert table, which is generated from the shipped alerting rules.
const ALERTS_BEGIN: &str = "| alarm | rule | what to do |\n|---|---|---|\n";
const GENERATED_NOTE: &str = "Generated from the code by `make reference`.";

#[test]
fn the_reference_pages_are_up_to_date() {
    check("reference/commands.md", &commands());
    check("reference/configuration.md", &configuration());
    check("reference/objects.md", &objects());
    check("reference/kubernetes.md", &kubernetes_fields());
    let introduction =
        "The conformance suite verifies each [provider's](../sandboxes/classes.md) declarations.";
    let table = classes::table();
    check(
        "reference/providers.md",
        &format!("# Features of providers\n\n{GENERATED_NOTE} {introduction}\n\n{table}"),
    );
    let introduction = "See how to [scrape them, and what to alert on](../operate/metrics.md).";
    let tables = metric_tables();
    check(
        "reference/metrics.md",
        &format!("# Metrics\n\n{GENERATED_NOTE} {introduction}\n\n{tables}"),
    );
    let page = fs::read_to_string(path("operate/metrics.md")).expect("the file is readable");
    let (before, after) = page.split_once(ALERTS_BEGIN).expect("the text contains the separator");
    let after = &after[after.find("\n\n").map_or(after.len(), |end| end + 1)..];
    check("operate/metrics.md", &format!("{before}{ALERTS_BEGIN}{}{after}", alert_rows()));
}

#[test]
fn every_apply_version_is_in_the_manual_with_its_commit() {
    let page = fs::read_to_string(path("operations.md")).expect("the file is readable");
    for version in 1..=boss_raft_state::ApplyVersion::NEWEST.number() {
        let row = format!("| {version} | `");
        assert!(page.lines().any(|line| line.starts_with(&row)), "operations.md lacks {row}");
    }
}

fn path(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name)
}

fn check(name: &str, text: &str) {
    let path = path(name);
    if env::var_os(WRITE_VARIABLE).is_some() {
        fs::write(&path, text).expect("the manual can be written");
    }
    let committed = fs::read_to_string(&path).unwrap_or_default();
    let first_difference =
        text.lines().zip(committed.lines().chain(std::iter::repeat(""))).find(|(a, b)| a != b);
    assert!(
        committed == text,
        "docs/{name} is out of date: run `make reference`. {first_difference:?}"
    );
}

fn line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("writing to a string never fails");
}

/// Escapes text for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

fn commands() -> String {
    let mut root = Cli::command();
    root.build();
    let mut text = format!(
        "# Commands\n\n{GENERATED_NOTE} `bossctl COMMAND --help` also has examples.\n\n## Global options\n"
    );
    option_table(root.get_arguments().filter(|argument| argument.is_global_set()), &mut text);
    for command in root.get_subcommands() {
        command_sections(command, "", &mut text);
    }
    text
}

fn option_table<'a>(arguments: impl Iterator<Item = &'a Arg>, text: &mut String) {
    line(text, "\n| Argument | Description |\n|---|---|");
    for argument in arguments {
        let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        let help = argument.get_help().expect("every argument has a description").to_string();
        let mut description = help.replace('<', "\\<");
        if matches!(argument.get_action(), ArgAction::Set | ArgAction::Append) {
            let values = argument.get_possible_values();
            let shown = values.iter().filter(|value| !value.is_hide_set());
            let values: Vec<_> = shown.map(|value| format!("`{}`", value.get_name())).collect();
            if !values.is_empty() {
                description += &format!(" (values: {})", values.join(", "));
            }
            if let [default] = argument.get_default_values()
                && !default.is_empty()
            {
                description += &format!(" (default: `{}`)", default.display());
            }
        }
        let usage = usage(argument);
        line(text, &format!("| {short}`{}` | {} |", cell(&usage), cell(&description)));
    }
}

fn command_sections(command: &Command, prefix: &str, text: &mut String) {
    let name = format!("{prefix}{}", command.get_name());
    if command.is_hide_set() || command.get_name() == "help" {
        return;
    }
    if !command.is_subcommand_required_set() {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        line(text, &format!("\n## bossctl {name}\n\n{about}."));
        let is_local = |argument: &&Arg| {
            !argument.is_global_set()
                && !argument.is_hide_set()
                && !["help", "version"].contains(&argument.get_id().as_str())
        };
        let mut options = command.get_arguments().filter(is_local).peekable();
        if options.peek().is_some() {
            option_table(options, text);
        }
    }
    for subcommand in command.get_subcommands() {
        command_sections(subcommand, &format!("{name} "), text);
    }
}

/// Formats an argument as in a usage line, with brackets if it is optional.
fn usage(argument: &Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    let value: Vec<String> = names.iter().map(ToString::to_string).collect();
    let takes_value = matches!(argument.get_action(), ArgAction::Set | ArgAction::Append);
    let value = if takes_value { value.join(" ") } else { String::new() };
    let option = argument.get_long().map(|long| format!("--{long}"));
    let text = match option {
        Some(option) if value.is_empty() => option,
        Some(option) => format!("{option} {value}"),
        None => value,
    };
    let may_repeat = matches!(argument.get_action(), ArgAction::Append) && !text.ends_with("...");
    let dots = if may_repeat { "..." } else { "" };
    if argument.is_required_set() { format!("{text}{dots}") } else { format!("[{text}]{dots}") }
}

fn configuration() -> String {
    let mut text = format!(
        "# Configuration\n\n{GENERATED_NOTE} Paths are relative to the file. An unknown key\n\
         is an error, and all errors are reported together. Flags and variables override the file.\n\
         `BOSS_LOG` filters log lines, like `info` or `boss_raft=debug`.\n"
    );
    let files = [
        ("server.toml", boss_server::config::keys::KEYS, boss_server::config::Args::command()),
        ("node.toml", boss_node::config::keys::KEYS, boss_node::config::Args::command()),
    ];
    for (name, keys, program) in files {
        line(&mut text, &format!("\n## {name}\n\n| key | meaning |\n|---|---|"));
        for (key, meaning) in keys {
            line(&mut text, &format!("| `{key}` | {} |", cell(meaning)));
        }
        let name = program.get_name();
        line(&mut text, &format!("\n| `{name}` | variable | meaning |\n|---|---|---|"));
        for argument in program.get_arguments().filter(|argument| !argument.is_hide_set()) {
            let Some(help) = argument.get_help() else { continue };
            let variable = argument.get_env().map(|name| format!("`{}`", name.display()));
            let option = usage(argument);
            let option = option.trim_matches(['[', ']']);
            let help = cell(&help.to_string());
            line(&mut text, &format!("| `{option}` | {} | {help} |", variable.unwrap_or_default()));
        }
    }
    text
}

fn objects() -> String {
    let mut text = format!(
        "# Objects\n\n{GENERATED_NOTE} `bossctl explain KIND.FIELD` shows the same.\n\
         Lists are written as `[]type`, maps as `{{}}type`. Every object has `apiVersion`, `kind` and\n\
         `metadata`.\n"
    );
    let mut written = BTreeSet::new();
    for kind in Kind::ALL {
        let Some(message) = schema::of_kind(kind) else { continue };
        write_message(message, &mut written, &mut text);
    }
    text
}

/// Writes the section of a message, then those of its nested messages, each only once.
fn write_message(message: &Message, written: &mut BTreeSet<String>, text: &mut String) {
    if !written.insert(message.name.clone()) {
        return;
    }
    line(text, &format!("\n## {}\n", message.name));
    if !message.comment.is_empty() {
        line(text, &format!("{}\n", message.comment));
    }
    line(text, "| field | type | meaning |\n|---|---|---|");
    let is_listed = |field: &&Field| !["apiVersion", "kind"].contains(&&*field.name);
    for field in message.fields.iter().filter(is_listed) {
        line(
            text,
            &format!("| `{}` | {} | {} |", field.name, type_name(field), cell(&field.comment)),
        );
    }
    for field in &message.fields {
        if let Type::Message(name) = &field.of
            && let Some(nested) = schema::message(name)
        {
            write_message(nested, written, text);
        }
    }
}

fn type_name(field: &Field) -> String {
    let name = match &field.of {
        Type::Text => "string".to_owned(),
        Type::Bytes => "base64".to_owned(),
        Type::Bool => "boolean".to_owned(),
        Type::Whole { .. } => "integer".to_owned(),
        Type::Time => "time".to_owned(),
        Type::Message(name) => format!("[{name}](#{})", name.to_lowercase()),
        Type::Other => "other".to_owned(),
    };
    match field.shape {
        Shape::One => name,
        Shape::List => format!("[]{name}"),
        Shape::Map => format!("{{}}{name}"),
    }
}

/// The result of differential/walk.py.
#[derive(Deserialize)]
struct Verdicts {
    kinds: usize,
    /// The numbers of fields, values and updates, by verdict.
    counts: BTreeMap<String, BTreeMap<String, usize>>,
    /// The fields of each type, by verdict.
    types: BTreeMap<String, BTreeMap<String, Vec<String>>>,
}

/// Generates the page that says how each field of a Kubernetes manifest is handled.
fn kubernetes_fields() -> String {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/system/differential/verdicts.json");
    let recorded = fs::read_to_string(file).expect("the file is readable");
    let Verdicts { kinds, counts, types } =
        serde_json::from_str(&recorded).expect("the JSON has the expected shape");
    let mut text = format!(
        "# Kubernetes manifests\n\n{GENERATED_NOTE}\n\n\
         `bossctl apply -f` accepts unmodified Kubernetes manifests and applies Kubernetes defaults. Fields that have no effect\n\
         are listed in one warning per object. A field is refused if ignoring it would weaken security, lose data or change\n\
         behavior. All refused fields are reported in one error, and the object is not stored.\n\n\
         The verdicts of fields come from a [test](../decisions/0188-measured-field-reference.md) that sends each field, enum value and update\n\
         of {kinds} resources to Boss and to kube-apiserver 1.34. It does not cover `status`, subresources, or the fields inside an unsupported field.\n\n\
         - *Honoured*: Boss accepted and returned every value and update that Kubernetes did, and does not report it as without effect.\n\
         - Where a row names values or updates, the others are honoured.\n\
         - *Not tested*: Kubernetes accepted no value, mostly because a feature gate is off by default.\n\n\
         | tested | total | verdicts |\n|---|---|---|\n"
    );
    for (subject, counts) in counts {
        let total: usize = counts.values().sum();
        let parts: Vec<_> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
        line(&mut text, &format!("| {subject} | {total} | {} |", parts.join(", ")));
    }
    line(&mut text, "\n## Kinds\n\n| kind | support |\n|---|---|");
    for row in kubernetes::kinds() {
        line(&mut text, &format!("| {} | {} |", row.name, handling(&row.becomes)));
    }
    for (name, verdicts) in types {
        line(&mut text, &format!("\n## {name}\n\n| fields | support |\n|---|---|"));
        for (verdict, fields) in verdicts.iter().rev() {
            line(&mut text, &format!("| `{}` | {} |", fields.join("`, `"), cell(verdict)));
        }
    }
    text
}

fn handling(becomes: &Becomes) -> String {
    let (label, reason) = match becomes {
        Becomes::Honoured => ("honoured", ""),
        Becomes::WithoutEffect(reason) => ("without effect", *reason),
        Becomes::Refused(reason) => ("**refused**", *reason),
    };
    let colon = if reason.is_empty() { "" } else { ": " };
    cell(&format!("{label}{colon}{reason}"))
}

#[derive(Deserialize)]
struct Rules {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    alert: String,
    expr: String,
    r#for: Option<String>,
    annotations: Annotations,
}

#[derive(Deserialize)]
struct Annotations {
    summary: String,
    description: String,
    /// A link to the relevant section of the manual.
    manual: Option<String>,
}

fn alert_rows() -> String {
    let rules = fs::read_to_string(path("operate/alerts.yml")).expect("the file is readable");
    let rules = manifest::value_from_yaml(&rules).expect("the rules are valid YAML");
    let rules: Rules = serde_json::from_value(rules).expect("the JSON has the expected shape");
    let mut text = String::new();
    for rule in rules.groups.into_iter().flat_map(|group| group.rules) {
        let Rule { alert, expr, r#for, annotations } = rule;
        let duration = r#for.map(|time| format!(" for {time}")).unwrap_or_default();
        let Annotations { summary, description, manual } = annotations;
        let more = manual.map(|link| format!(": [more]({link})")).unwrap_or_default();
        let rule = cell(&expr);
        line(
            &mut text,
            &format!("| {summary} (`{alert}`) | `{rule}`{duration} | {description}{more} |"),
        );
    }
    text
}

fn metric_tables() -> String {
    let groups: [(&str, &[Definition]); 4] = [
        ("Consensus and state", raft::ALL),
        ("The API", server::ALL),
        ("Nodes", node::ALL),
        ("The canary", verify::ALL),
    ];
    let tables = groups.map(|(title, metrics)| {
        let mut text =
            format!("## {title}\n\n| name | kind | labels | description |\n|---|---|---|---|\n");
        for metric in metrics {
            let labels: Vec<String> =
                metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let name = metric.name;
            let kind = metric.kind.as_str();
            let labels = labels.join(", ");
            line(&mut text, &format!("| `{name}` | {kind} | {labels} | {} |", metric.help));
        }
        text
    });
    tables.join("\n")
}
