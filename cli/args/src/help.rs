//! Parses the command line, and lays out `--help`: grouped commands, a separate section for global
//! options, and examples at the end.

mod examples;

use std::{ffi::OsString, fmt::Write};

use bossctl_runtime::GLOBAL_OPTIONS;
use clap::{
    Command, CommandFactory, FromArgMatches, Parser, builder::styling::Style, error::ErrorKind,
};

use super::Cli;
use examples::{EXAMPLES, Example};

/// The help headings and their commands. Ungrouped commands are listed last.
const GROUPS: [(&str, &str); 7] = [
    ("Get started", "cluster doctor dev context login logout whoami ui"),
    (
        "Containers",
        "run ps stop start restart suspend resume move resize extend reset snapshot fork egress kill rm gc inspect build image volume serve mcp",
    ),
    (
        "Objects",
        "apply create get describe edit patch replace delete label annotate diff wait watch txn",
    ),
    ("Workloads", "rollout scale autoscale expose set"),
    (
        "Debugging",
        "logs exec ssh command attach file cp port-forward url events history top usage df why queue",
    ),
    ("Nodes and control plane", "node cordon uncordon drain taint profile bench verify"),
    ("Security", "auth token secret certs policy audit"),
];

impl Cli {
    /// Parses a whole command line. As in clap, a request for help is returned as an error.
    pub fn parse_line(mut args: Vec<OsString>) -> Result<Self, clap::Error> {
        // Building the help layout is slow, so do it only after plain parsing has failed.
        let parsed = super::frequent::parse(&args).map_or_else(|| Self::try_parse_from(&args), Ok);
        let error = match parsed {
            Ok(cli) if begins_with_attached_value(&cli) => return parse_run_strictly(args),
            Ok(cli) => return Ok(cli),
            Err(error) => error,
        };
        if let Some(cli) = super::ssh::parse_config_flag(args.clone()) {
            return Ok(cli);
        }
        // In `run`, `-h` takes a host name. Without a value, treat it as a request for help, as in
        // every other command.
        if error.kind() == ErrorKind::InvalidValue
            && let Some(last) = args.last_mut().filter(|last| *last == "-h")
        {
            *last = "--help".into();
        }
        Self::from_arg_matches(&command_with_help_layout().try_get_matches_from(args)?)
    }
}

/// Returns whether clap mistook `-eNAME=value` for the image argument of `run`. Where a positional
/// argument may begin with a hyphen, clap parses a word as short options only if every letter is a
/// known option.
fn begins_with_attached_value(cli: &Cli) -> bool {
    let super::Command::Run(run) = &cli.command else { return false };
    let letter =
        run.image_and_command.first().and_then(|word| word.strip_prefix('-')?.chars().next());
    letter.is_some_and(|letter| {
        let root = Cli::command();
        let run_options = root.find_subcommand("run").into_iter().flat_map(Command::get_arguments);
        root.get_arguments().chain(run_options).any(|option| option.get_short() == Some(letter))
    })
}

fn parse_run_strictly(args: Vec<OsString>) -> Result<Cli, clap::Error> {
    let strict =
        |run: Command| run.mut_arg("image_and_command", |arg| arg.allow_hyphen_values(false));
    Cli::from_arg_matches(
        &command_with_help_layout().mut_subcommand("run", strict).try_get_matches_from(args)?,
    )
}

fn command_with_help_layout() -> Command {
    let root = Cli::command();
    let header = *root.get_styles().get_header();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{}\n{header}{GLOBAL_OPTIONS}:{header:#}\n{{options}}\n\n\
         Run `bossctl COMMAND --help` for the options of a command, and for examples.{{after-help}}",
        render_groups(&root),
    );
    EXAMPLES.iter().fold(root.help_template(template), |root, (name, examples)| {
        // Some commands exist only on Linux.
        if root.find_subcommand(name).is_none() {
            return root;
        }
        root.mut_subcommand(name, |command| {
            // Each subcommand's help repeats the parent's examples for that subcommand.
            let command = command.mut_subcommands(|subcommand| {
                let uses_subcommand =
                    |line: &str| line.split(' ').next() == Some(subcommand.get_name());
                let own_examples: Vec<Example> =
                    examples.iter().copied().filter(|example| uses_subcommand(example.1)).collect();
                with_examples(subcommand, name, &own_examples, header)
            });
            with_examples(command, name, examples, header)
        })
    })
}

/// Appends examples of `bossctl NAME` to the help of a command.
fn with_examples(command: Command, name: &str, examples: &[Example], header: Style) -> Command {
    if examples.is_empty() {
        return command;
    }
    let mut text =
        command.get_after_help().map(|after_help| format!("{after_help}\n\n")).unwrap_or_default();
    let _ = write!(text, "{header}Examples:{header:#}");
    for (description, line) in examples {
        let _ = write!(text, "\n  # {description}\n  bossctl {name} {line}\n");
    }
    command.after_help(text)
}

/// Renders each group of commands, preceded by an empty line.
fn render_groups(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let visible = || root.get_subcommands().filter(|command| !command.is_hide_set());
    let width = visible().map(|command| command.get_name().len()).max().unwrap_or_default();
    let is_grouped = |name: &str| {
        GROUPS.iter().any(|(_, members)| members.split(' ').any(|member| member == name))
    };
    let others: Vec<&str> =
        visible().map(Command::get_name).filter(|name| !is_grouped(name)).collect();
    let others = others.join(" ");
    let mut text = String::new();
    for (heading, names) in GROUPS.into_iter().chain([("Other commands", &*others)]) {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        // Every second part is inside quotes.
        let args = line.split('\'').enumerate().flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        Cli::parse_line(args.take_while(|word| *word != "|").map(OsString::from).collect())
    }

    fn help(line: &str) -> String {
        let error = parse(line).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
        error.to_string()
    }

    #[test]
    fn every_command_is_listed_once_and_global_options_have_their_own_section() {
        let root = Cli::command();
        let text = help("bossctl --help");
        for command in root.get_subcommands() {
            let row = format!("  {}  ", command.get_name());
            let rows = text.lines().filter(|line| line.starts_with(&row)).count();
            assert_eq!(rows, usize::from(!command.is_hide_set()), "{row}");
        }
        for name in GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }
        let text = help("bossctl logs --help");
        let (local, global) = text.split_once("Global options:").unwrap();
        assert!(
            local.contains("--tail")
                && !local.contains("--context")
                && global.contains("--context")
        );
    }

    #[test]
    fn every_example_is_shown_and_parses() {
        for (name, examples) in EXAMPLES {
            assert!(help(&format!("bossctl {name} --help")).contains("Examples:"), "{name}");
            for (_, line) in *examples {
                if let Err(error) = parse(&format!("bossctl {name} {line}")) {
                    panic!("{name} {line}: {error}");
                }
            }
        }
    }

    #[test]
    fn a_subcommand_shows_only_its_own_examples() {
        let text = help("bossctl rollout undo --help");
        assert!(text.contains("bossctl rollout undo deployment/web"), "{text}");
        assert!(!text.contains("bossctl rollout status"), "{text}");
    }

    #[test]
    fn help_uses_the_standard_terms() {
        fn check(command: &mut Command) {
            let text = command.render_long_help().to_string().to_lowercase();
            for word in text.split(|c: char| !c.is_alphabetic()) {
                let is_paraphrase = matches!(
                    word,
                    "folder"
                        | "folders"
                        | "desk"
                        | "rights"
                        | "authority"
                        | "believed"
                        | "somebody"
                );
                // Allow the default user name of `policy test --user`, which is not prose.
                let is_value = word == "somebody" && command.get_name() == "test";
                assert!(!is_paraphrase || is_value, "{}: {word}", command.get_name());
            }
            command.get_subcommands_mut().for_each(check);
        }
        check(&mut command_with_help_layout());
    }

    #[test]
    fn run_h_sets_the_host_name_or_shows_help_without_a_value() {
        for line in ["bossctl run -h db debian", "bossctl run -ih db debian ls -h"] {
            let crate::Command::Run(run) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(run.settings.hostname.as_deref(), Some("db"));
        }
        for line in ["bossctl run -h", "bossctl -n a run --rm -h", "bossctl run --help"] {
            assert!(help(line).contains("--hostname"), "{line}");
        }
        assert_ne!(parse("bossctl run -h db").unwrap_err().exit_code(), 0);
    }

    #[test]
    fn wait_needs_a_goal_for_a_selection() {
        assert!(parse("bossctl wait web db").is_ok());
        for selection in ["pods -l a=b", "pods --all", "-f x.yaml"] {
            let error = parse(&format!("bossctl wait {selection}")).unwrap_err();
            assert!(error.to_string().contains("--for"), "{error}");
        }
    }

    #[test]
    fn a_short_option_of_run_takes_an_attached_value() {
        let run = |line: &str| {
            let parsed = Cli::parse_line(line.split(' ').map(OsString::from).collect());
            parsed.map(|cli| match cli.command {
                crate::Command::Run(run) => run,
                other => panic!("{other:?}"),
            })
        };
        let parsed =
            run("bossctl run -nshop -eA=1 -itp8080:80 -m64m --rm debian ls -eB=2 -- -l").unwrap();
        assert_eq!((&*parsed.env[0], &*parsed.publish[0]), ("A=1", "8080:80"));
        assert!(parsed.tty && parsed.rm && parsed.memory.as_deref() == Some("64m"));
        assert_eq!(parsed.image_and_command, ["debian", "ls", "-eB=2", "--", "-l"]);
        assert_eq!(run("bossctl run --from saved -- -eA=1").unwrap().image_and_command, ["-eA=1"]);
        let error = run(&["bossctl run -eA=1", "--bogus debian"].join(" ")).unwrap_err();
        assert!(error.to_string().contains("--bogus"), "{error}");
    }
}
