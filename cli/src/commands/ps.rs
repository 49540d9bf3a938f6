//! `bossctl ps`: lists pods in the style of `docker ps`.

pub(super) mod format;

use boss_client::Query;
use boss_proto::{
    containers::{default_container, default_status},
    intent::PodPhase,
    kind::Kind,
    object::Resource,
    v1,
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

const HEADERS: [&str; 7] = ["NAME", "IMAGE", "COMMAND", "CREATED", "STATUS", "NODE", "PORTS"];
/// The maximum width of the `COMMAND` column.
const COMMAND_CHARS_MAX: usize = 30;

pub(super) async fn run(args: &args::Ps, session: &Session) -> Result<Exit, Failure> {
    let filters = Filters::read(args)?;
    if args.quiet && args.all_namespaces {
        let reason = "names alone do not include their namespace, so other commands would act on pods in yours";
        return Err(Failure::bad_input("cannot use -q with -A", reason).with_hint("-n NAMESPACE"));
    }
    let namespace = if args.all_namespaces { "" } else { &*session.namespace };
    let query = Query::all(Kind::Pod)
        .in_namespace(namespace)
        .labels(filters.labels.join(","))
        .fields(filters.fields.join(","));
    let listed = terminal::with_spinner("querying", session.client.list(&query)).await;
    let listed = listed.map_err(|error| Failure::from_client("cannot list pods", &error))?.objects;
    let mut pods: Vec<&v1::Pod> =
        listed.iter().filter_map(v1::Pod::from_object).filter(|pod| filters.matches(pod)).collect();
    // Newest first, as in Docker.
    pods.sort_by_key(|pod| std::cmp::Reverse(creation_time(pod)));
    if args.quiet {
        pods.iter().for_each(|pod| terminal::print(&format!("{}\n", name(pod))));
        return Ok(Exit::Ok);
    }
    let now = session.now();
    if let Some(template) = args.format.as_ref().filter(|template| !template.is_empty()) {
        let text = format::list(template, &pods, now);
        terminal::print(&text.map_err(|problem| Failure::bad_input("invalid --format", problem))?);
        return Ok(Exit::Ok);
    }
    let mut rows: Vec<Vec<String>> = pods.iter().map(|pod| row(pod, now)).collect();
    let mut headers = HEADERS.to_vec();
    if args.all_namespaces {
        headers.insert(0, "NAMESPACE");
        for (row, pod) in rows.iter_mut().zip(&pods) {
            row.insert(0, metadata(pod).namespace);
        }
    }
    terminal::print(&output::plain(&headers, &rows));
    Ok(Exit::Ok)
}

/// The parsed filters. The servers evaluate labels and fields, and bossctl the rest.
#[derive(Debug, Default)]
struct Filters {
    labels: Vec<String>,
    fields: Vec<String>,
    name: String,
    status: Option<String>,
    all: bool,
}

impl Filters {
    fn read(args: &args::Ps) -> Result<Self, Failure> {
        let mut filters = Self { all: args.all, ..Self::default() };
        for filter in &args.filter {
            match filter.split_once('=') {
                // A blank value, typically from an unset variable, would match all pods.
                Some((key, value)) if value.trim().is_empty() => {
                    let reason = format!("{key} is blank");
                    return Err(Failure::bad_input(format!("cannot filter by {filter:?}"), reason));
                }
                Some(("label", label)) => filters.labels.push(label.to_owned()),
                Some(("name", name)) => name.clone_into(&mut filters.name),
                Some(("status", status)) => filters.status = Some(status.to_ascii_lowercase()),
                Some(("node", node)) => filters.fields.push(format!("spec.nodeName={node}")),
                _ => {
                    let reason = "expected name=TEXT, label=NAME[=VALUE], status=WORD or node=NAME";
                    return Err(Failure::bad_input(format!("cannot filter by {filter:?}"), reason));
                }
            }
        }
        Ok(filters)
    }

    fn matches(&self, pod: &v1::Pod) -> bool {
        let state = State::from_pod(pod);
        // A status filter implies `--all`.
        let by_state = match &self.status {
            Some(status) => {
                state.as_str() == status || (status == "exited" && state == State::Exited)
            }
            None => self.all || state == State::Running,
        };
        by_state && name(pod).contains(&self.name)
    }
}

/// A pod's state, in Docker's categories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Pending,
    Running,
    Stopped,
    Exited,
    Unknown,
}

impl State {
    fn from_pod(pod: &v1::Pod) -> Self {
        let reason = pod.status.as_ref().map_or("", |status| &status.reason);
        match PodPhase::of(pod) {
            PodPhase::Pending if reason == "Stopped" => Self::Stopped,
            PodPhase::Pending if boss_proto::hibernation::summary(pod).is_some() => Self::Running,
            PodPhase::Pending => Self::Pending,
            PodPhase::Running => Self::Running,
            PodPhase::Succeeded | PodPhase::Failed => Self::Exited,
            PodPhase::Unknown => Self::Unknown,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "created",
            Self::Running => "running",
            Self::Stopped => "stopped",
            Self::Exited => "exited",
            Self::Unknown => "unknown",
        }
    }
}

fn metadata(pod: &v1::Pod) -> v1::ObjectMeta {
    pod.metadata.clone().unwrap_or_default()
}

fn name(pod: &v1::Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.name)
}

fn creation_time(pod: &v1::Pod) -> Option<i64> {
    pod.metadata.as_ref()?.creation_timestamp.as_ref().map(|time| time.seconds)
}

fn row(pod: &v1::Pod, now: u64) -> Vec<String> {
    let spec = pod.spec.clone().unwrap_or_default();
    let container = default_container(pod).cloned().unwrap_or_default();
    let command = [container.command, container.args].concat().join(" ");
    let command = match command.char_indices().nth(COMMAND_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &command[..end]),
        None => command,
    };
    let created = format!("{} ago", output::age(creation_time(pod), now));
    let ports = format_ports(&spec);
    let name = name(pod).to_owned();
    vec![name, container.image, command, created, status(pod, now), spec.node_name, ports]
}

/// Formats the host ports, for example `8080->80/tcp,127.0.0.1:53->53/udp`.
fn format_ports(spec: &v1::PodSpec) -> String {
    let ports = spec.containers.iter().flat_map(|container| &container.ports);
    let formatted = ports.filter(|port| port.host_port != 0).map(|port| {
        let v1::ContainerPort { host_ip, host_port, container_port, .. } = port;
        let address = if host_ip.is_empty() { String::new() } else { format!("{host_ip}:") };
        let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
        format!("{address}{host_port}->{container_port}/{}", protocol.to_ascii_lowercase())
    });
    formatted.collect::<Vec<_>>().join(",")
}

fn status(pod: &v1::Pod, now: u64) -> String {
    let status = pod.status.clone().unwrap_or_default();
    let container = default_status(pod).cloned().unwrap_or_default();
    let state = container.state.unwrap_or_default();
    let ago = |seconds: Option<i64>| output::age(seconds, now);
    let suffix = boss_kubernetes::columns::pod::failure_or_suspension(pod)
        .map(|reason| format!(" ({reason})"))
        .unwrap_or_default();
    if let Some(summary) = boss_proto::hibernation::summary(pod) {
        return summary.to_owned();
    }
    let text = match (State::from_pod(pod), state.running, state.terminated) {
        (State::Running, Some(running), _) => {
            format!("Up {}", ago(running.started_at.map(|time| time.seconds)))
        }
        (State::Running, None, _) => "Restarting".to_owned(),
        (State::Exited, _, Some(end)) => {
            format!(
                "Exited ({}) {} ago",
                end.exit_code,
                ago(end.finished_at.map(|time| time.seconds))
            )
        }
        (State::Exited, _, None) => "Failed".to_owned(),
        (State::Stopped, ..) => "Stopped".to_owned(),
        (State::Pending, ..) if status.reason.is_empty() => "Created".to_owned(),
        (State::Pending, ..) => status.reason,
        (State::Unknown, ..) => "Unknown".to_owned(),
    };
    text + &suffix
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;

    use super::*;

    fn check(status: &str, expected: &str, filters: &[&str]) {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: web-1}}\nspec: {{containers: [{{image: i, args: [x]}}]}}\nstatus: {{{status}}}\n"
        );
        let object = manifest::from_yaml(&text).unwrap().remove(0);
        let pod = v1::Pod::from_object(&object).unwrap();
        assert_eq!(super::status(pod, 100_000), expected, "{status}");
        for filter in
            ["", "-a", "-f status=running", "-f status=exited", "-af name=eb", "-af name=x"]
        {
            let line = format!("bossctl ps {filter}");
            let cli = <args::Cli as clap::Parser>::parse_from(line.split_whitespace());
            let args::Command::Ps(args) = cli.command else { panic!("{line}") };
            let is_shown = Filters::read(&args).unwrap().matches(pod);
            assert_eq!(is_shown, filters.contains(&filter), "{filter:?} of {status}");
        }
    }

    #[test]
    fn a_pod_shows_its_status_and_can_be_filtered_by_it() {
        check("", "Created", &["-a", "-af name=eb"]);
        check("phase: Pending, reason: ErrImagePull", "ErrImagePull", &["-a", "-af name=eb"]);
        check("phase: Pending, reason: Stopped", "Stopped", &["-a", "-af name=eb"]);
        check(
            "phase: Running, containerStatuses: [{state: {running: {startedAt: '1970-01-01T00:01:30Z'}}}]",
            "Up 10s",
            &["", "-a", "-f status=running", "-af name=eb"],
        );
        check(
            "phase: Failed, containerStatuses: [{state: {terminated: {exitCode: 3, finishedAt: '1970-01-01T00:01:38Z'}}}]",
            "Exited (3) 2s ago",
            &["-a", "-f status=exited", "-af name=eb"],
        );
    }

    #[test]
    fn an_unknown_filter_is_rejected_with_the_valid_ones() {
        let args = args::Ps {
            all: false,
            quiet: false,
            format: None,
            filter: vec!["colour=red".to_owned()],
            all_namespaces: false,
        };
        assert!(Filters::read(&args).unwrap_err().to_string().contains("label=NAME"));
    }
}
