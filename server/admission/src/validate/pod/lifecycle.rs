//! Validation of container probes and lifecycle hooks.

use boss_proto::{
    intent::{ImagePullPolicy, Scheme, TerminationMessagePolicy},
    limits::GRACE_PERIOD_SECONDS_MAX,
    v1::{
        Container, ContainerPort, ExecAction, HttpGetAction, Lifecycle, LifecycleHandler, Probe,
        TcpSocketAction,
    },
};

use super::{Report, check_text, ports};

/// The allowed stop signals: those that ask a process to terminate, or that it can act on.
const SIGNALS: [&str; 12] = [
    "SIGABRT",
    "SIGALRM",
    "SIGHUP",
    "SIGINT",
    "SIGKILL",
    "SIGPIPE",
    "SIGQUIT",
    "SIGTERM",
    "SIGUSR1",
    "SIGUSR2",
    "SIGWINCH",
    "SIGRTMIN+3",
];

/// The type of a probe. Startup and liveness probes share their rules, such as a success threshold
/// of 1.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeType {
    Readiness,
    Liveness,
}

pub(super) fn check(field: &str, container: &Container, report: &mut Report) {
    for (name, probe, probe_type) in [
        ("startupProbe", &container.startup_probe, ProbeType::Liveness),
        ("readinessProbe", &container.readiness_probe, ProbeType::Readiness),
        ("livenessProbe", &container.liveness_probe, ProbeType::Liveness),
    ] {
        if let Some(probe) = probe {
            check_probe(&format!("{field}.{name}"), probe, probe_type, &container.ports, report);
        }
    }
    if let Some(lifecycle) = &container.lifecycle {
        check_lifecycle(&format!("{field}.lifecycle"), lifecycle, &container.ports, report);
    }
    for (name, text, allowed) in [
        ("imagePullPolicy", &container.image_pull_policy, ImagePullPolicy::WORDS),
        (
            "terminationMessagePolicy",
            &container.termination_message_policy,
            TerminationMessagePolicy::WORDS,
        ),
    ] {
        if !text.is_empty() && !allowed.contains(&text.as_str()) {
            let hint = format!("use one of {}", allowed.join(", "));
            report.add(format!("{field}.{name}"), format!("is {text:?}"), hint);
        }
    }
    let path = &container.termination_message_path;
    if !path.is_empty() && (!path.starts_with('/') || path.split('/').any(|part| part == "..")) {
        let field_path = format!("{field}.terminationMessagePath");
        report.add(
            field_path,
            format!("{path:?} is not an absolute path"),
            "use an absolute path without ..",
        );
    }
}

fn check_probe(
    field: &str,
    probe: &Probe,
    probe_type: ProbeType,
    ports: &[ContainerPort],
    report: &mut Report,
) {
    let Probe {
        exec,
        http_get,
        tcp_socket,
        grpc,
        initial_delay_seconds: _,
        timeout_seconds: _,
        period_seconds: _,
        success_threshold,
        failure_threshold: _,
        termination_grace_period_seconds,
        start_period_seconds,
    } = probe;
    if start_period_seconds.is_some() && probe_type != ProbeType::Readiness {
        let problem = "applies only to readiness probes";
        report.add(format!("{field}.startPeriodSeconds"), problem, "use initialDelaySeconds");
    }
    let actions = [exec.is_some(), http_get.is_some(), tcp_socket.is_some(), grpc.is_some()];
    if actions.into_iter().filter(|is_set| *is_set).count() != 1 {
        let hint = "use exec, httpGet, tcpSocket or grpc";
        report.add(field, "must have exactly one action", hint);
    }
    check_actions(field, exec.as_ref(), http_get.as_ref(), tcp_socket.as_ref(), ports, report);
    if let Some(grpc) = grpc {
        ports::check_number(&format!("{field}.grpc.port"), grpc.port, report);
    }
    if probe_type == ProbeType::Liveness && *success_threshold > 1 {
        let problem = format!("is {success_threshold}");
        report.add(
            format!("{field}.successThreshold"),
            problem,
            "use 1 for startup and liveness probes",
        );
    }
    let field_path = format!("{field}.terminationGracePeriodSeconds");
    match termination_grace_period_seconds {
        Some(_) if probe_type == ProbeType::Readiness => {
            report.add(
                field_path,
                "has no effect: a failed readiness probe does not stop the container",
                "remove the field",
            );
        }
        Some(0) => report.add(field_path, "is 0", "use at least 1"),
        Some(seconds) => check_seconds(&field_path, *seconds, report),
        None => {}
    }
}

fn check_lifecycle(
    field: &str,
    lifecycle: &Lifecycle,
    ports: &[ContainerPort],
    report: &mut Report,
) {
    for (name, handler) in [("postStart", &lifecycle.post_start), ("preStop", &lifecycle.pre_stop)]
    {
        if let Some(handler) = handler {
            check_handler(&format!("{field}.{name}"), handler, ports, report);
        }
    }
    let signal = lifecycle.stop_signal.as_str();
    if !signal.is_empty() && !SIGNALS.contains(&signal) {
        let hint = format!("use one of {}", SIGNALS.join(", "));
        report.add(format!("{field}.stopSignal"), format!("is {signal:?}"), hint);
    }
}

fn check_handler(
    field: &str,
    handler: &LifecycleHandler,
    ports: &[ContainerPort],
    report: &mut Report,
) {
    let LifecycleHandler { exec, http_get, tcp_socket, sleep } = handler;
    let actions = [exec.is_some(), http_get.is_some(), tcp_socket.is_some(), sleep.is_some()];
    if actions.into_iter().filter(|is_set| *is_set).count() != 1 {
        report.add(field, "must have exactly one action", "use exec, httpGet, tcpSocket or sleep");
    }
    check_actions(field, exec.as_ref(), http_get.as_ref(), tcp_socket.as_ref(), ports, report);
    if let Some(sleep) = sleep {
        check_seconds(&format!("{field}.sleep.seconds"), sleep.seconds, report);
    }
}

fn check_seconds(field: &str, seconds: u32, report: &mut Report) {
    if seconds > GRACE_PERIOD_SECONDS_MAX {
        let problem = format!("is {seconds}, the maximum is {GRACE_PERIOD_SECONDS_MAX}");
        report.add(field, problem, "");
    }
}

/// Validates the actions that probes and hooks share.
fn check_actions(
    field: &str,
    exec: Option<&ExecAction>,
    http_get: Option<&HttpGetAction>,
    tcp_socket: Option<&TcpSocketAction>,
    ports: &[ContainerPort],
    report: &mut Report,
) {
    if let Some(exec) = exec {
        let field_path = format!("{field}.exec.command");
        if exec.command.first().is_none_or(String::is_empty) {
            report.add(&*field_path, "is empty", "specify the program to run in the container");
        }
        exec.command.iter().for_each(|text| check_text(&field_path, text, report));
    }
    if let Some(http) = http_get {
        check_http(&format!("{field}.httpGet"), http, ports, report);
    }
    if let Some(tcp) = tcp_socket {
        ports::check_reference(&format!("{field}.tcpSocket.port"), &tcp.port, ports, report);
    }
}

fn check_http(field: &str, http: &HttpGetAction, ports: &[ContainerPort], report: &mut Report) {
    ports::check_reference(&format!("{field}.port"), &http.port, ports, report);
    if !http.scheme.is_empty() && http.scheme.parse::<Scheme>().is_err() {
        report.add(format!("{field}.scheme"), format!("is {:?}", http.scheme), "use HTTP or HTTPS");
    }
    for (index, header) in http.http_headers.iter().enumerate() {
        let is_token = |character: char| {
            character.is_ascii_graphic() && !":()<>@,;\\\"/[]?={}".contains(character)
        };
        if header.name.is_empty() || !header.name.chars().all(is_token) {
            let problem = format!("{:?} is not a valid header name", header.name);
            report.add(format!("{field}.httpHeaders[{index}].name"), problem, "");
        }
        if header.value.chars().any(char::is_control) {
            report.add(format!("{field}.httpHeaders[{index}].value"), "has control characters", "");
        }
    }
}
