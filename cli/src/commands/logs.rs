//! `bossctl logs`: prints the output of a pod, and continues if the relaying server fails.

mod lines;
mod multi_pod;
mod recorded;

use boss_client::{
    Error, Query, Sandbox,
    sandbox::{self, LogOptions},
};
use boss_proto::{kind::Kind, object::Resource, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, pod_selector, target, terminal};
use futures_util::future::try_join_all;

use self::{
    lines::Time,
    multi_pod::{Pods, PrintOptions},
};

pub(super) async fn run(args: &args::Logs, session: &Session) -> Result<Exit, Failure> {
    if args.history {
        return recorded::run(args, session).await;
    }
    match print_current(args, session).await {
        Err(failure) if failure.exit == Exit::NotFound => {
            recorded::fall_back(args, session, failure).await
        }
        result => result,
    }
}

/// Prints the logs of existing pods.
async fn print_current(args: &args::Logs, session: &Session) -> Result<Exit, Failure> {
    let since = since(args, session);
    if args.all_containers {
        return print_all_containers(args, since, session).await;
    }
    if let Some(pods) = select_pods(args, session).await? {
        return multi_pod::run(&PrintOptions { args, since }, pods, session).await;
    }
    let pod = target::pod(args.pod.as_deref().unwrap_or_default())?;
    let printer = Printer { timestamps: args.timestamps, since, ..Printer::default() };
    show(session.sandbox(&pod).container(&*args.container), args, printer).await?;
    Ok(Exit::Ok)
}

/// Prints the logs of all containers: one after the other, or concurrently with `--follow`.
async fn print_all_containers(
    args: &args::Logs,
    since: Time,
    session: &Session,
) -> Result<Exit, Failure> {
    let pod = target::pod(args.pod.as_deref().unwrap_or_default())?;
    let object = target::fetch(&target::key(session, Kind::Pod, &pod), session).await?;
    let spec = v1::Pod::try_from_object(object).ok().and_then(|pod| pod.spec).unwrap_or_default();
    let printers = spec.init_containers.iter().chain(&spec.containers).map(|container| {
        let prefix = format!("[{}] ", container.name);
        let timestamps = args.timestamps;
        let printer = Printer { timestamps, since, prefix, ..Printer::default() };
        show(session.sandbox(&pod).container(&*container.name), args, printer)
    });
    if args.follow {
        try_join_all(printers).await?;
    } else {
        for printing in printers {
            printing.await?;
        }
    }
    Ok(Exit::Ok)
}

/// Prints one container's log.
async fn show(sandbox: Sandbox, args: &args::Logs, mut printer: Printer) -> Result<(), Failure> {
    let options =
        LogOptions { follow: args.follow, tail_lines: args.tail, previous: args.previous };
    let printing = async {
        let mut logs = terminal::with_spinner("querying", sandbox.logs(options)).await?;
        while let Some(record) = logs.next().await? {
            printer.print(&record);
        }
        Ok::<_, sandbox::Error>(())
    };
    printing.await.map_err(|error| {
        let action = format!("cannot read the log of pods/{}", sandbox.key().name);
        Failure::from_sandbox(action, &error)
    })
}

/// Returns the time of the oldest line to print.
fn since(args: &args::Logs, session: &Session) -> Time {
    let Some(age) = args.since else { return Time::default() };
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let from_ms = session.now().saturating_sub(age_ms);
    let nanos = i32::try_from(from_ms % 1_000 * 1_000_000).unwrap_or_default();
    (i64::try_from(from_ms / 1_000).unwrap_or(i64::MAX), nanos)
}

/// Returns the pods of a selector or a workload, or `None` for a single pod.
async fn select_pods(args: &args::Logs, session: &Session) -> Result<Option<Pods>, Failure> {
    let action = "cannot determine which logs to read";
    let all = || Query::all(Kind::Pod).in_namespace(&*session.namespace);
    let reference = match (&args.pod, &args.labels) {
        (Some(_), Some(_)) => {
            return Err(Failure::bad_input(action, "a name cannot be combined with a selector"));
        }
        (None, None) => {
            return Err(Failure::bad_input(action, "specify a pod, a workload or a selector")
                .with_hint(
                    "bossctl logs web, bossctl logs deployment/web, bossctl logs -l app=web",
                ));
        }
        (None, Some(labels)) => {
            return Ok(Some(Pods { query: all().labels(labels), owner: None }));
        }
        (Some(reference), None) => reference,
    };
    if !reference.contains('/') {
        let query = || all().named(&**reference);
        return Ok(args.prefix.then(|| Pods { query: query(), owner: None }));
    }
    let (kind, name) = target::parse_one(std::slice::from_ref(reference))?;
    if kind == Kind::Pod {
        let query = || all().named(&*name);
        return Ok(args.prefix.then(|| Pods { query: query(), owner: None }));
    }
    let owner = target::key(session, kind, &name);
    let object = target::fetch(&owner, session).await?;
    let Some(labels) = pod_selector::labels(&object) else {
        let reason = format!("{} have no pods of their own", kind.plural());
        return Err(Failure::bad_input(action, reason));
    };
    Ok(Some(Pods { query: all().labels(labels), owner: (kind != Kind::Job).then_some(owner) }))
}

/// Returns whether the error is transient, so that another server may deliver the rest.
fn is_interruption(error: &Error) -> bool {
    matches!(error, Error::Unavailable(_) | Error::Timeout(_) | Error::Overloaded(_))
}

#[derive(Default)]
struct Printer {
    timestamps: bool,
    /// The text to print before each line.
    prefix: String,
    /// Lines older than this are skipped.
    since: Time,
    /// The stream of the unfinished line, if the last record was partial.
    open_line: Option<String>,
}

impl Printer {
    fn print(&mut self, record: &v1::LogRecord) {
        if multi_pod::is_older(record, self.since) {
            return;
        }
        terminal::print_bytes(&self.bytes(record));
        self.open_line = record.partial.then(|| record.stream.clone());
    }

    fn bytes(&self, record: &v1::LogRecord) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(record.content.len() + 32);
        let is_continuation = self.open_line.as_ref() == Some(&record.stream);
        // End an unfinished line, such as a prompt, before output of the other stream.
        if self.open_line.is_some() && !is_continuation {
            bytes.push(b'\n');
        }
        if !is_continuation {
            bytes.extend_from_slice(self.prefix.as_bytes());
        }
        if self.timestamps && !is_continuation {
            let time = record.time.as_ref().map(|time| (time.seconds, time.nanos));
            let time = time.map(lines::timestamp).unwrap_or_default();
            bytes.extend_from_slice(format!("{time} ").as_bytes());
        }
        bytes.extend_from_slice(&record.content);
        if !record.partial {
            bytes.push(b'\n');
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_has_nine_fractional_digits() {
        let mut record = v1::LogRecord { content: "a".into(), ..Default::default() };
        record.time.get_or_insert_default().nanos = 1_000;
        let printer = Printer { timestamps: true, ..Printer::default() };
        assert_eq!(printer.bytes(&record), b"1970-01-01T00:00:00.000001000Z a\n");
    }

    #[test]
    fn partial_records_are_joined_into_one_line_with_one_timestamp() {
        let mut printer = Printer { timestamps: true, ..Printer::default() };
        let record = |content: &'static str, partial| v1::LogRecord {
            content: content.into(),
            partial,
            ..Default::default()
        };
        assert_eq!(printer.bytes(&record("ab", true)), b" ab");
        printer.open_line = Some(String::new());
        assert_eq!(printer.bytes(&record("cd", false)), b"cd\n");
        let error = v1::LogRecord { stream: "stderr".to_owned(), ..record("no", false) };
        assert_eq!(printer.bytes(&error), b"\n no\n");
    }
}
