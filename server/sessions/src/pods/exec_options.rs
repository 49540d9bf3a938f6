//! Validates the spec of a process that is run in a sandbox. Pure; performs no authorization.

use boss_proto::{
    commands::{exec_spec, is_process_id},
    limits::{COMMAND_ID_LEN_MAX, EXEC_ARGUMENT_BYTES_MAX, EXEC_COMMAND_BYTES_MAX},
    v1::{CommandSpec, ExecStart},
};
use boss_server_access::error::Error;

/// The maximum length of `USER:GROUP`: two names of 32 bytes and a colon.
const USER_BYTES_MAX: usize = 65;

/// The size limit of command, variables and working directory as JSON. Monitors accept messages
/// that are 64 KiB larger.
const ESCAPED_BYTES_MAX: usize = 1536 * 1024;
/// The size limit of the program and its arguments. With the variables, it stays below Linux's usual
/// `ARG_MAX` of 2 MiB.
const ARGS_BYTES_MAX: usize = 1280 * 1024;

/// Validates an exec request.
pub(super) fn check(start: &ExecStart) -> Result<(), Error> {
    let ExecStart { session, command, terminal, .. } = start;
    let hint = format!(
        "use at most {COMMAND_ID_LEN_MAX} letters, digits, dashes and underscores, and a terminal"
    );
    if !session.is_empty() && !is_process_id(session) {
        return Err(Error::invalid("start.session", "is not a valid name", hint));
    }
    if !session.is_empty() && !command.is_empty() && !terminal {
        return Err(Error::invalid("start.session", "requires a terminal", hint));
    }
    if *terminal && start.options.as_ref().is_some_and(|options| options.background) {
        let problem = "cannot be combined with a terminal";
        return Err(Error::invalid("start.options.background", problem, "use only one of them"));
    }
    let spec = exec_spec(start);
    if session.is_empty() || !command.is_empty() {
        check_args(&spec, "start.command")?;
    }
    check_options(&spec, "start.options")
}

/// Validates the program and its arguments, which the request has in `field`.
pub(super) fn check_args(spec: &CommandSpec, field: &str) -> Result<(), Error> {
    let bytes: usize = spec.args.iter().map(|argument| argument.len() + 1).sum();
    let problem = match spec.args.first() {
        None => "is empty".to_owned(),
        Some(program) if program.is_empty() => "names no program".to_owned(),
        _ if bytes > ARGS_BYTES_MAX => {
            format!("has {bytes} bytes, the limit is {ARGS_BYTES_MAX}")
        }
        _ if spec.args.iter().any(|argument| argument.len() >= EXEC_ARGUMENT_BYTES_MAX) => {
            format!(
                "has an argument of {EXEC_ARGUMENT_BYTES_MAX} bytes or more, which Linux does not support"
            )
        }
        _ if escaped_bytes(spec) > ESCAPED_BYTES_MAX => {
            format!("has more than {ESCAPED_BYTES_MAX} bytes as JSON, including the environment")
        }
        _ if spec.args.iter().any(|argument| argument.contains('\0')) => {
            "contains a NUL byte".to_owned()
        }
        _ => return Ok(()),
    };
    let hint = "specify the program and its arguments; send larger data to its input";
    Err(Error::invalid(field, problem, hint))
}

fn escaped_bytes(spec: &CommandSpec) -> usize {
    let options = spec.env.iter().chain([&spec.working_dir]);
    let quoted = |text: &String| serde_json::to_vec(text).map_or(0, |json| json.len()) + 1;
    // A variable may be encoded as a pair of strings.
    spec.args.iter().map(quoted).chain(options.map(|text| quoted(text) + 4)).sum()
}

/// Rejects options that no node could honour; the request has them in `parent`. The values of
/// variables may be secrets, so no error repeats them.
pub(super) fn check_options(spec: &CommandSpec, parent: &str) -> Result<(), Error> {
    let CommandSpec { env, working_dir, user, .. } = spec;
    let reject = |field: &str, problem: &str, hint: &str| {
        Err(Error::invalid(format!("{parent}.{field}"), problem, hint))
    };
    if !env.iter().all(|variable| is_variable(variable)) {
        return reject("env", "has an entry that is not a variable", "use NAME=VALUE");
    }
    let bytes = working_dir.len() + env.iter().map(|variable| variable.len() + 1).sum::<usize>();
    if bytes > EXEC_COMMAND_BYTES_MAX {
        let problem =
            format!("has {bytes} bytes with the directory, the limit is {EXEC_COMMAND_BYTES_MAX}");
        return reject("env", &problem, "send large values to the program's standard input");
    }
    if env.iter().any(|variable| variable.len() >= EXEC_ARGUMENT_BYTES_MAX) {
        let problem = format!(
            "has a variable of {EXEC_ARGUMENT_BYTES_MAX} bytes or more, which Linux does not support"
        );
        return reject("env", &problem, "send large values to the program's standard input");
    }
    if !working_dir.is_empty() && (!working_dir.starts_with('/') || working_dir.contains('\0')) {
        return reject("workingDir", "is not an absolute path", "use an absolute path");
    }
    if !user.is_empty() && !is_user(user) {
        return reject(
            "user",
            "is not a valid user",
            "use USER or USER:GROUP, as names or numbers",
        );
    }
    Ok(())
}

fn is_variable(text: &str) -> bool {
    !text.contains('\0') && text.split_once('=').is_some_and(|(name, _)| !name.is_empty())
}

pub(super) fn is_user(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    text.len() <= USER_BYTES_MAX && text.split(':').count() <= 2 && text.split(':').all(is_word)
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::ExecOptions;

    use super::*;

    #[test]
    fn a_command_above_the_size_limit_is_rejected() {
        let check = |lengths: &[usize]| {
            // Each argument counts one extra byte for its terminator.
            let command = lengths.iter().map(|bytes| "x".repeat(bytes - 1)).collect();
            check(&ExecStart { command, ..ExecStart::default() })
        };
        let longest = [EXEC_ARGUMENT_BYTES_MAX; ARGS_BYTES_MAX / EXEC_ARGUMENT_BYTES_MAX];
        assert_eq!(check(&longest), Ok(()));
        for (lengths, limit) in [
            ([&longest[..], &[1]].concat(), ARGS_BYTES_MAX),
            (vec![2; ARGS_BYTES_MAX / 2], ESCAPED_BYTES_MAX),
            (vec![4, EXEC_ARGUMENT_BYTES_MAX + 1], EXEC_ARGUMENT_BYTES_MAX),
        ] {
            let message = check(&lengths).unwrap_err().to_string();
            assert!(
                message.starts_with("start.command") && message.contains(&limit.to_string()),
                "{message}"
            );
        }
    }

    fn error_message(env: &str, working_dir: &str, user: &str) -> Option<String> {
        let options = ExecOptions {
            env: vec![env.to_owned()],
            working_dir: working_dir.to_owned(),
            user: user.to_owned(),
            background: false,
        };
        let start = ExecStart {
            command: vec!["true".into()],
            options: Some(options),
            ..ExecStart::default()
        };
        check(&start).err().map(|error| error.to_string())
    }

    #[test]
    fn invalid_options_are_rejected_with_their_field() {
        let largest = format!("A={}", "x".repeat(EXEC_ARGUMENT_BYTES_MAX - 3));
        let larger = format!("{largest}x");
        let deep = "/".repeat(EXEC_COMMAND_BYTES_MAX);
        assert_eq!(error_message(&largest, "", ""), None);
        assert_eq!(error_message("A=b=c", "/srv", "web:7"), None);
        for (env, working_dir, user, field) in [
            ("A", "", "", "env"),
            ("=secret", "", "", "env"),
            (&*larger, "", "", "env"),
            ("A=", &*deep, "", "env"),
            ("A=", "srv", "", "workingDir"),
            ("A=", "", ":7", "user"),
            ("A=", "", "a:b:c", "user"),
            ("A=", "", "a b", "user"),
        ] {
            let message = error_message(env, working_dir, user).unwrap();
            assert!(message.starts_with(&format!("start.options.{field}")), "{message}");
            assert!(!message.contains("secret"), "{message}");
        }
    }
}
