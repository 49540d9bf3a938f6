//! `bossctl get`: prints objects, or watches them for changes.

use boss_client::{Query, Read};
use boss_proto::{ids::Revision, key::Key, kind::Kind, manifest, object::Resource, v1};
use bossctl_args::{self as args, Selection};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, Format, LabelColumns, Layout, Scope},
    target::{self, ObjectSelection, Target},
    terminal,
};

use super::{sandbox_classes, watch};

pub(super) async fn run(args: &args::Get, session: &Session) -> Result<Exit, Failure> {
    if args.kubernetes && !matches!(args.output, Layout::Format(Format::Yaml | Format::Json)) {
        let failure =
            Failure::bad_input("cannot use --kubernetes", "the option requires -o yaml or -o json");
        return Err(failure);
    }
    if !args.files.is_empty() {
        refuse_selection(&args.selection)?;
        let keys = ObjectSelection { files: &args.files, ..ObjectSelection::default() }
            .keys(session)
            .await?;
        return show(&keys, args, session).await;
    }
    if sandbox_classes::is_requested(args) {
        return sandbox_classes::run(args, session).await;
    }
    let target = target::parse(&args.references)?;
    if args.watch {
        let Layout::Format(format) = args.output else {
            let reason = "a watch supports only these formats: table, wide, json, yaml or name";
            return Err(Failure::bad_input("cannot use --output with --watch", reason));
        };
        let fields = ManagedFields::shown_if(args.show_managed_fields);
        let query = watch::query(&target, &args.selection, session)?;
        return watch::follow(query, format, fields, session).await;
    }
    match target {
        Target::All(kinds) => list(&kinds, args, session).await,
        Target::Named(named) => {
            refuse_selection(&args.selection)?;
            let keys = named.iter().map(|(kind, name)| target::key(session, *kind, name));
            show(&keys.collect::<Vec<_>>(), args, session).await
        }
    }
}

/// `bossctl inspect`: prints objects as JSON. Names refer to pods unless a kind is given, and the
/// default output is an array, as scripts written for Docker expect.
pub(super) async fn inspect(args: &args::Inspect, session: &Session) -> Result<Exit, Failure> {
    let mut objects = Vec::new();
    let mut first_failure = None;
    for reference in &args.references {
        let named = if reference.contains('/') {
            target::parse_one(std::slice::from_ref(reference))?
        } else {
            (Kind::Pod, reference.clone())
        };
        let key = target::key(session, named.0, &named.1);
        match terminal::with_spinner("querying", target::fetch(&key, session)).await {
            Ok(mut object) => {
                ManagedFields::Hidden.filter(&mut object);
                objects.push(object);
            }
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    if let Some(template) = args.format.as_ref().filter(|template| !template.is_empty()) {
        objects.iter().try_for_each(|object| print_formatted(template, object))?;
    } else {
        let array: serde_json::Value = objects.iter().map(manifest::to_value).collect();
        terminal::print(&format!("{array:#}\n"));
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

fn print_formatted(template: &output::GoTemplate, object: &v1::Object) -> Result<(), Failure> {
    let mut value = manifest::to_value(object);
    if let Some(pod) = v1::Pod::from_object(object) {
        super::ps::format::add_docker_fields(pod, &mut value);
    }
    let line = template
        .render(&value)
        .map_err(|problem| Failure::bad_input("invalid --format", problem))?;
    terminal::print(&(line + "\n"));
    Ok(())
}

/// Returns the format if it prints one table per kind.
fn table_format(layout: &Layout) -> Option<Format> {
    match layout {
        Layout::Format(format) if format.is_table() => Some(*format),
        _ => None,
    }
}

/// Formats objects of one kind as a table.
fn table(
    objects: &[v1::Object],
    format: Format,
    scope: Scope,
    args: &args::Get,
    now: u64,
) -> String {
    let labels = LabelColumns { keys: &args.label_columns, all: args.show_labels };
    apply_no_headers(labels.table(objects, format, scope, now), args)
}

/// Removes the table's header line if `--no-headers` is set.
fn apply_no_headers(table: String, args: &args::Get) -> String {
    if args.no_headers { table.split_inclusive('\n').skip(1).collect() } else { table }
}

/// Formats objects as a single document. `is_list` is true if the request could match several.
fn format_objects(objects: &[v1::Object], args: &args::Get, is_list: bool, now: u64) -> String {
    match (&args.output, objects) {
        (Layout::Format(format), _) if args.kubernetes => {
            output::format_exported(objects, *format, is_list)
        }
        (Layout::Format(format), [object]) if !is_list => {
            output::format_object(object, *format, now)
        }
        (Layout::Format(format), _) => output::list(objects, *format, Scope::OneNamespace, now),
        (Layout::Template(template), _) => output::fill(template, objects, is_list),
        (Layout::Columns(columns), _) => apply_no_headers(output::columns(columns, objects), args),
    }
}

/// Builds the query for all selected objects of a kind.
pub(super) fn query_all(kind: Kind, selection: &Selection, session: &Session) -> Query {
    let is_cluster_wide = selection.all_namespaces || !kind.is_namespaced();
    let namespace = if is_cluster_wide { "" } else { &*session.namespace };
    Query::all(kind).in_namespace(namespace).labels(&*selection.labels).fields(&*selection.fields)
}

/// Returns the query's scope, which decides whether rows show a namespace.
pub(super) fn scope(query: &Query) -> Scope {
    if query.namespace.is_empty() { Scope::AllNamespaces } else { Scope::OneNamespace }
}

pub(super) fn refuse_selection(selection: &Selection) -> Result<(), Failure> {
    let empty =
        selection.labels.is_empty() && selection.fields.is_empty() && !selection.all_namespaces;
    if empty {
        Ok(())
    } else {
        Err(Failure::bad_input(
            "cannot select among named objects",
            "names and selectors are mutually exclusive",
        ))
    }
}

/// Lists objects. Table formats print one table per kind; other formats print all objects as one
/// list.
async fn list(kinds: &[Kind], args: &args::Get, session: &Session) -> Result<Exit, Failure> {
    let mut all = Vec::new();
    let mut queries = Vec::new();
    for kind in kinds {
        let query = query_all(*kind, &args.selection, session);
        let mut objects = list_objects(&query, args, session).await?;
        if let (Some(format), false) = (table_format(&args.output), objects.is_empty()) {
            if kinds.len() > 1 {
                objects.iter_mut().for_each(name_with_kind);
            }
            let gap = if all.is_empty() { "" } else { "\n" };
            let table = table(&objects, format, scope(&query), args, session.now());
            terminal::print(&format!("{gap}{table}"));
        }
        all.extend(objects);
        queries.push(query);
    }
    match (table_format(&args.output), all.is_empty()) {
        (Some(_), true) => terminal::note(&nothing_found(&queries)),
        (Some(_), false) => {}
        (None, _) => {
            sort(&mut all, args);
            terminal::print(&format_objects(&all, args, true, session.now()));
        }
    }
    Ok(Exit::Ok)
}

/// Prefixes the name with the kind, for output that has tables of several kinds.
fn name_with_kind(object: &mut v1::Object) {
    let kind = object.kind().map_or("", Kind::plural);
    if let Some(metadata) = object.metadata_mut() {
        metadata.name = format!("{kind}/{}", metadata.name);
    }
}

fn sort(objects: &mut [v1::Object], args: &args::Get) {
    if let Some(path) = &args.sort_by {
        output::sort(objects, path);
    }
}

async fn list_objects(
    query: &Query,
    args: &args::Get,
    session: &Session,
) -> Result<Vec<v1::Object>, Failure> {
    let fields = ManagedFields::shown_if(args.show_managed_fields);
    let listed =
        terminal::with_spinner("querying", session.client.list_at(query, read_mode(args.at))).await;
    let mut objects = listed
        .map_err(|error| {
            Failure::from_client(format!("cannot list {}", query.kind.plural()), &error)
        })?
        .objects;
    objects.iter_mut().for_each(|object| fields.filter(object));
    sort(&mut objects, args);
    Ok(objects)
}

fn nothing_found(queries: &[Query]) -> String {
    let kinds: Vec<_> = queries.iter().map(|query| query.kind.plural()).collect();
    let namespace = queries.iter().find(|query| !query.namespace.is_empty());
    let namespace =
        namespace.map_or_else(String::new, |query| format!(" in namespace {}", query.namespace));
    format!("no {}{namespace}", kinds.join(", "))
}

/// Prints every named object that exists. A missing one is reported, and determines the exit code.
async fn show(keys: &[Key], args: &args::Get, session: &Session) -> Result<Exit, Failure> {
    let read = read_mode(args.at);
    let fields = ManagedFields::shown_if(args.show_managed_fields);
    let mut objects = Vec::new();
    let mut first_failure = None;
    for key in keys {
        match terminal::with_spinner("querying", target::fetch_at(key, read, session)).await {
            Ok(mut object) => {
                fields.filter(&mut object);
                objects.push(object);
            }
            Err(failure) if failure.exit == Exit::NotFound && args.ignore_not_found => {}
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    sort(&mut objects, args);
    let now = session.now();
    match table_format(&args.output) {
        Some(format) => {
            for group in objects.chunk_by(|previous, next| previous.kind() == next.kind()) {
                terminal::print(&table(group, format, Scope::OneNamespace, args, now));
            }
        }
        // The missing objects were already reported, so an empty list would add nothing.
        None if objects.is_empty() => {}
        None => {
            let is_list = objects.len() > 1;
            terminal::print(&format_objects(&objects, args, is_list, now));
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

/// Whether to show `managedFields`, which is long and rarely useful.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ManagedFields {
    Hidden,
    Shown,
}

impl ManagedFields {
    pub(super) fn shown_if(is_requested: bool) -> Self {
        if is_requested { Self::Shown } else { Self::Hidden }
    }

    pub(super) fn filter(self, object: &mut v1::Object) {
        if let Some(metadata) = object.metadata_mut().filter(|_| self == Self::Hidden) {
            metadata.managed_fields.clear();
        }
    }
}

/// Returns the read mode: at the given revision, or else linearizable.
pub(super) fn read_mode(requested: Option<u64>) -> Read {
    requested.map_or(Read::Linearizable, |revision| Read::At(Revision(revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_fields_are_shown_only_on_request() {
        let managed =
            vec![v1::ManagedFields { manager: "bossctl".to_owned(), ..Default::default() }];
        let mut object = v1::Object::empty(Kind::ConfigMap);
        object.metadata_mut().unwrap().managed_fields = managed;
        ManagedFields::shown_if(true).filter(&mut object);
        assert!(output::format_object(&object, output::Format::Yaml, 0).contains("managedFields"));
        ManagedFields::shown_if(false).filter(&mut object);
        assert!(!output::format_object(&object, output::Format::Yaml, 0).contains("managedFields"));
    }
}
