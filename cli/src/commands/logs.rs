//! `bossctl logs`: what a pod writes, also over the death of the server that relays it.

mod lines;
mod several;

use boss_client::{Error, Query};
use boss_proto::{kind::Kind, object::Resource, v1};
use futures_util::future::try_join_all;

use self::{
    lines::Time,
    several::{Pods, Shown},
};
use super::{get, pods_of, target};
use crate::{
    args,
    failure::{Exit, Failure, NODE_REFUSED},
    output,
    session::Session,
    terminal,
};

pub(super) async fn run(args: &args::Logs, session: &Session) -> Result<Exit, Failure> {
    let since = since(args, session);
    if args.all_containers {
        return all_containers(args, since, session).await;
    }
    if let Some(pods) = several_pods(args, session).await? {
        return several::run(&Shown { args, since }, pods, session).await;
    }
    let pod = target::pod(args.pod.as_deref().unwrap_or_default())?;
    let printer = Printer { timestamps: args.timestamps, since, ..Printer::default() };
    show(request(args, &pod, &args.container, session), printer, session).await?;
    Ok(Exit::Ok)
}

fn request(args: &args::Logs, pod: &str, container: &str, session: &Session) -> v1::LogsRequest {
    v1::LogsRequest {
        namespace: session.namespace.clone(),
        name: pod.to_owned(),
        container: container.to_owned(),
        follow: args.follow,
        tail_lines: args.tail,
        previous: args.previous,
    }
}

/// One container after the other, or all at once while they go on.
async fn all_containers(
    args: &args::Logs,
    since: Time,
    session: &Session,
) -> Result<Exit, Failure> {
    let pod = target::pod(args.pod.as_deref().unwrap_or_default())?;
    let found = get::fetch(&target::key(session, Kind::Pod, &pod), session).await?;
    let spec = v1::Pod::try_from_object(found).ok().and_then(|pod| pod.spec).unwrap_or_default();
    let all = spec.init_containers.iter().chain(&spec.containers).map(|container| {
        let prefix = format!("[{}] ", container.name);
        let timestamps = args.timestamps;
        let printer = Printer { timestamps, since, prefix, ..Printer::default() };
        show(request(args, &pod, &container.name, session), printer, session)
    });
    if args.follow {
        try_join_all(all).await?;
    } else {
        for one in all {
            one.await?;
        }
    }
    Ok(Exit::Ok)
}

/// All of one log, over as many servers as it takes.
async fn show(
    mut request: v1::LogsRequest,
    mut printer: Printer,
    session: &Session,
) -> Result<(), Failure> {
    loop {
        match read(&request, &mut printer, session).await {
            Ok(()) => return Ok(()),
            // The rest comes over another server. Asking for everything and leaving out what was printed loses and
            // repeats nothing, which a number of lines could not promise.
            Err(error) if request.follow && printer.may_go_on_after(&error) => {
                terminal::note(&format!("interrupted: {error}; trying again"));
                request.tail_lines = request.tail_lines.filter(|_| printer.printed.is_none());
                // The execution that was shown may have ended meanwhile.
                request.previous |= printer.printed.is_some();
            }
            Err(error) => {
                return Err(Failure::from_client(
                    format!("cannot read the log of pods/{}", request.name),
                    &error,
                ));
            }
        }
    }
}

/// The time from which on lines are shown.
fn since(args: &args::Logs, session: &Session) -> Time {
    let Some(age) = args.since else { return Time::default() };
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let from_ms = session.now().saturating_sub(age_ms);
    let nanos = i32::try_from(from_ms % 1_000 * 1_000_000).unwrap_or_default();
    (i64::try_from(from_ms / 1_000).unwrap_or(i64::MAX), nanos)
}

/// The pods of a selection or of a workload; `None` when one pod is meant.
async fn several_pods(args: &args::Logs, session: &Session) -> Result<Option<Pods>, Failure> {
    let what = "cannot tell whose logs are meant";
    let all = || Query::all(Kind::Pod).in_namespace(&*session.namespace);
    let named = match (&args.pod, &args.labels) {
        (Some(_), Some(_)) => {
            return Err(Failure::bad_input(what, "a name and a selection do not go together"));
        }
        (None, None) => {
            return Err(Failure::bad_input(what, "name a pod, a workload or labels").or_next(
                "bossctl logs web, bossctl logs deployment/web, bossctl logs -l app=web",
            ));
        }
        (None, Some(labels)) => {
            return Ok(Some(Pods { query: all().labels(labels), kept_by: None }));
        }
        (Some(named), None) => named,
    };
    if !named.contains('/') {
        let query = || all().named(&**named);
        return Ok(args.prefix.then(|| Pods { query: query(), kept_by: None }));
    }
    let (kind, name) = target::parse_one(std::slice::from_ref(named))?;
    if kind == Kind::Pod {
        let query = || all().named(&*name);
        return Ok(args.prefix.then(|| Pods { query: query(), kept_by: None }));
    }
    let keeper = target::key(session, kind, &name);
    let object = get::fetch(&keeper, session).await?;
    let Some(labels) = pods_of::labels(&object) else {
        let why = format!("{} have no pods of their own", kind.plural());
        return Err(Failure::bad_input(what, why));
    };
    Ok(Some(Pods { query: all().labels(labels), kept_by: (kind != Kind::Job).then_some(keeper) }))
}

/// Whether another server may have the rest.
fn is_interruption(error: &Error) -> bool {
    matches!(error, Error::Unavailable(_) | Error::Timeout(_) | Error::Overloaded(_))
}

async fn read(
    request: &v1::LogsRequest,
    printer: &mut Printer,
    session: &Session,
) -> Result<(), Error> {
    let mut records = terminal::waiting("asking", session.client.logs(request.clone())).await?;
    printer.is_open = true;
    while let Some(record) =
        records.message().await.map_err(|status| Error::from_status(&status))?
    {
        printer.print(&record);
    }
    Ok(())
}

#[derive(Default)]
struct Printer {
    timestamps: bool,
    /// Before each line.
    prefix: String,
    /// Lines from before are left out.
    since: Time,
    /// A server has begun to show the log, be it empty.
    is_open: bool,
    /// Position of the last record.
    printed: Option<u64>,
    /// Whose line goes on, if the last record was a part of one.
    open_line: Option<String>,
}

impl Printer {
    /// Whether another server may have the rest. While nothing has been printed, a refusal may be all there is to tell.
    fn may_go_on_after(&self, error: &Error) -> bool {
        let has_begun =
            self.printed.is_some() || (self.is_open && error.detail().reason != NODE_REFUSED);
        is_interruption(error) && has_begun
    }

    fn print(&mut self, record: &v1::LogRecord) {
        if self.printed.is_some_and(|printed| record.sequence <= printed) {
            return;
        }
        self.printed = Some(record.sequence);
        if several::is_older(record, self.since) {
            return;
        }
        terminal::print_bytes(&self.bytes(record));
        self.open_line = record.partial.then(|| record.stream.clone());
    }

    fn bytes(&self, record: &v1::LogRecord) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(record.content.len() + 32);
        let goes_on = self.open_line.as_ref() == Some(&record.stream);
        // A question that nobody has answered yet is a line of its own when something else follows.
        if self.open_line.is_some() && !goes_on {
            bytes.push(b'\n');
        }
        if !goes_on {
            bytes.extend_from_slice(self.prefix.as_bytes());
        }
        if self.timestamps && !goes_on {
            let time =
                record.time.as_ref().map_or_else(String::new, |time| output::rfc3339(time.seconds));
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
    use boss_client::Detail;

    use super::*;

    #[test]
    fn a_log_in_which_nothing_stands_yet_is_followed_on_unless_that_is_the_answer() {
        let unavailable = |reason: &str| {
            Error::Unavailable(Detail { reason: reason.to_owned(), ..Detail::default() })
        };
        let unopened = Printer::default();
        let silent = Printer { is_open: true, ..Printer::default() };
        let printed = Printer { is_open: true, printed: Some(1), ..Printer::default() };
        for (printer, error, goes_on) in [
            (&unopened, unavailable("NO_LEADER"), false),
            (&silent, unavailable("NO_LEADER"), true),
            (&silent, Error::Timeout(Detail::default()), true),
            (&silent, unavailable(NODE_REFUSED), false),
            (&silent, Error::Forbidden(Detail::default()), false),
            (&printed, unavailable(NODE_REFUSED), true),
            (&printed, Error::NotFound(Detail::default()), false),
        ] {
            assert_eq!(
                printer.may_go_on_after(&error),
                goes_on,
                "{error:?} after {:?}",
                printer.printed
            );
        }
    }

    #[test]
    fn parts_of_a_line_are_put_together_and_the_time_stands_before_the_whole() {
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
