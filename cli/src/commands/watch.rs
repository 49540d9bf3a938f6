//! `bossctl watch`: prints changes to objects as they happen.

use boss_client::{
    Query,
    watch::{EventKind, Item},
};
use boss_proto::v1::{self, watch_event};
use bossctl_args::{self as args, Selection};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, Columns, Format},
    target::{self, Target},
    terminal,
};

use super::get::{self, ManagedFields};

pub(super) async fn run(args: &args::Watch, session: &Session) -> Result<Exit, Failure> {
    let target = target::parse(&args.references)?;
    let fields = ManagedFields::shown_if(args.show_managed_fields);
    follow(query(&target, &args.selection, session)?, args.output, fields, session).await
}

/// Builds the query to watch.
pub(super) fn query(
    target: &Target,
    selection: &Selection,
    session: &Session,
) -> Result<Query, Failure> {
    match target {
        Target::All(kinds) => Ok(get::query_all(target::single_kind(kinds)?, selection, session)),
        Target::Named(named) => {
            get::refuse_selection(selection)?;
            let [(kind, name)] = &named[..] else {
                return Err(Failure::bad_input(
                    "cannot watch",
                    "specify either one object or one kind",
                ));
            };
            Ok(get::query_all(*kind, selection, session).named(&**name))
        }
    }
}

/// Prints the existing objects, then every change, until Ctrl-C.
pub(super) async fn follow(
    query: Query,
    format: Format,
    fields: ManagedFields,
    session: &Session,
) -> Result<Exit, Failure> {
    let kind = query.kind;
    let mut printer = Printer {
        columns: Columns::new(kind, format, get::scope(&query), Some("EVENT")),
        format,
        header_printed: false,
    };
    let _server_discovery = session.follow_servers();
    let mut watch = session.client.watch(query);
    loop {
        let item = watch.next().await;
        match item.map_err(|error| {
            Failure::from_client(format!("cannot watch {}", kind.plural()), &error)
        })? {
            Item::Restarted { mut objects, .. } => {
                objects.iter_mut().for_each(|object| fields.filter(object));
                printer.print_list(&objects, session.now());
            }
            Item::Event { kind, mut object, .. } => {
                fields.filter(&mut object);
                printer.print_change(event_type(kind), &object, session.now());
            }
            Item::Bookmark(_) => {}
            Item::Interrupted(error) => {
                terminal::note(&format!("interrupted: {error}; trying again"))
            }
        }
    }
}

struct Printer {
    columns: Columns,
    format: Format,
    header_printed: bool,
}

impl Printer {
    fn print_list(&mut self, objects: &[v1::Object], now: u64) {
        if self.header_printed {
            terminal::note(
                "the watch fell behind the retained history; listing all objects again:",
            );
        }
        if !self.format.is_table() {
            self.header_printed = true;
            return objects
                .iter()
                .for_each(|object| self.print_change(watch_event::Type::Added, object, now));
        }
        let rows: Vec<_> =
            objects.iter().map(|object| self.row(watch_event::Type::Added, object, now)).collect();
        let text = self.columns.render(&rows);
        terminal::print(if self.header_printed {
            text.split_once('\n').map_or("", |(_, rows)| rows)
        } else {
            &text
        });
        self.header_printed = true;
    }

    fn print_change(&mut self, kind: watch_event::Type, object: &v1::Object, now: u64) {
        if self.format.is_table() {
            let row = self.row(kind, object, now);
            terminal::print(&self.columns.render_row(&row));
        } else {
            terminal::print(&output::format_event(kind, object, self.format));
        }
    }

    fn row(&self, kind: watch_event::Type, object: &v1::Object, now: u64) -> Vec<String> {
        self.columns.row(object, Some(output::event_type_name(kind)), now)
    }
}

fn event_type(kind: EventKind) -> watch_event::Type {
    match kind {
        EventKind::Added => watch_event::Type::Added,
        EventKind::Modified => watch_event::Type::Modified,
        EventKind::Deleted => watch_event::Type::Deleted,
    }
}
