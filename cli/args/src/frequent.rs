//! Parses the commands that scripts run once for each sandbox, without defining all the others.
//!
//! The full definition takes longer to build than a TLS handshake. clap's `defer` is no substitute:
//! it replaces the description of a command with that of its options.

use std::ffi::OsString;

use bossctl_runtime::Global;
use clap::{Args, Command, FromArgMatches};

use super::{Apply, Cli, Delete, Exec, Fork, Get, Logs, NamedPods, RemovePods, Run};

type AddOptions = fn(Command) -> Command;

const COMMANDS: [(&str, AddOptions); 10] = [
    ("apply", Apply::augment_args),
    ("delete", Delete::augment_args),
    ("exec", Exec::augment_args),
    ("fork", Fork::augment_args),
    ("get", Get::augment_args),
    ("logs", Logs::augment_args),
    ("resume", NamedPods::augment_args),
    ("rm", RemovePods::augment_args),
    ("run", Run::augment_args),
    ("suspend", super::Suspend::augment_args),
];

/// Returns `None` for other commands, for errors and for help, which need the full definition.
pub(super) fn parse(args: &[OsString]) -> Option<Cli> {
    let (name, add_options) =
        args.iter().find_map(|arg| COMMANDS.into_iter().find(|(name, _)| arg == *name))?;
    // `--version` must be an option here too, or `run` would take it for an image.
    let root = Command::new("bossctl").version("").propagate_version(true);
    let root = Global::augment_args(root).subcommand(add_options(Command::new(name)));
    Cli::from_arg_matches_mut(&mut root.try_get_matches_from(args).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn args(line: &str) -> Vec<OsString> {
        format!("bossctl {line}").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn the_result_is_that_of_the_full_definition() {
        for line in [
            "apply -f pod.yaml -n shop",
            "delete pod web --timeout 5s",
            "-n shop exec web -- rm -rf run",
            "fork web",
            "get pods -o wide",
            "logs -f web",
            "resume web",
            "rm web db",
            "run --rm -e A=1 debian ls --version",
            "suspend web",
        ] {
            let full = Cli::try_parse_from(args(line)).unwrap();
            assert_eq!(format!("{:?}", parse(&args(line)).expect(line)), format!("{full:?}"));
        }
    }

    #[test]
    fn other_commands_errors_and_help_are_left_to_the_full_definition() {
        for line in
            ["image rm debian", "-n run ps", "-n run", "fork", "run --help", "run --version"]
        {
            assert!(parse(&args(line)).is_none(), "{line}");
        }
    }
}
