//! Parses `--env` and `--env-file` as `docker` does.

use std::path::PathBuf;

use boss_gateway::options::{env_file_entry, variable};
use bossctl_runtime::{Failure, manifests};

/// Reads the files and returns each line, preceded by its location.
pub(super) fn read_files(files: &[PathBuf]) -> Result<Vec<(String, String)>, Failure> {
    let mut lines = Vec::new();
    for file in files {
        let text = manifests::read_text(file).map_err(|error| {
            Failure::bad_input(format!("cannot read --env-file {}", file.display()), error)
        })?;
        let location = |number| format!("--env-file {}, line {number}", file.display());
        lines.extend(
            (1..).zip(text.lines()).map(|(number, line)| (location(number), line.to_owned())),
        );
    }
    Ok(lines)
}

/// Looks up an environment variable of this process.
pub(super) fn from_process(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Merges the variables. The last definition of a name wins, and `--env` overrides all files.
pub(super) fn merge(
    file_lines: &[(String, String)],
    options: &[String],
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<(String, String)>, Failure> {
    let from_files = file_lines
        .iter()
        .filter_map(|(location, line)| Some((location.as_str(), env_file_entry(line)?)));
    let mut variables: Vec<(String, String)> = Vec::new();
    for (location, line) in from_files.chain(options.iter().map(|line| ("--env", line.as_str()))) {
        let (name, value) = variable(line)
            .map_err(|reason| Failure::bad_input(format!("cannot use {location}"), reason))?;
        // A bare name takes its value from this process's environment, if set.
        let value = value.map(str::to_owned).or_else(|| lookup(name));
        variables.retain(|(existing, _)| existing != name);
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(variables)
}
