//! The environment of the sandbox's programs. The monitor keeps a copy because the main process can
//! overwrite the one in `/proc`.

use std::{fmt, fs::File, io::Read};

use rustix::process::Pid;

use crate::{Values, Workload, files::Plan, spec::SANDBOX_ID_VARIABLE, variables};

/// The limit for the environment that is read from a process.
const ENVIRON_BYTES_MAX: u64 = 8 << 20;

/// The environment of the main process, including start-time values that are never written to disk.
#[derive(Clone)]
pub(super) struct Environment {
    variables: Vec<(String, String)>,
    /// Whether `$(NAME)` references in the command are expanded.
    expands: bool,
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.variables.iter().map(|(name, _)| name)).finish()
    }
}

impl Environment {
    pub(super) fn new(plan: &Plan, values: &Values) -> Self {
        // The sandbox ID must not be overridden, because processes that lost their monitor are
        // found by it.
        let start_values = values.iter().filter(|(name, _)| *name != SANDBOX_ID_VARIABLE);
        let to_owned = |(name, value): (&String, &String)| (name.clone(), value.clone());
        match plan.spec.workload {
            Workload::Process => {
                let planned = plan.spec.env.iter().map(|(name, value)| (name, value));
                Self {
                    variables: planned.chain(start_values).map(to_owned).collect(),
                    expands: false,
                }
            }
            Workload::Container(_) => {
                let variables = variables::environment(&plan.spec.env, start_values);
                Self { variables: variables.into_iter().collect(), expands: true }
            }
        }
    }

    /// Adds the plan's saved variables from the restored main process. That process can rewrite its
    /// environment, so no other name is taken from it.
    pub(super) fn with_saved(&self, plan: &Plan, main: Pid) -> Self {
        let spec = &plan.spec;
        if spec.saved_variables.is_empty() {
            return self.clone();
        }
        let mut environ = Vec::new();
        // If the process has already exited, the variables stay unset.
        let _ = File::open(format!("/proc/{main}/environ"))
            .and_then(|file| file.take(ENVIRON_BYTES_MAX).read_to_end(&mut environ));
        let saved = environ
            .split(|byte| *byte == 0)
            .filter_map(|entry| str::from_utf8(entry).ok()?.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .filter(|(name, _)| spec.saved_variables.contains(name));
        let current =
            self.variables.iter().filter(|(name, _)| spec.start_time_variables.contains(name));
        Self::new(plan, &saved.chain(current.cloned()).collect())
    }

    /// Whether two commands are the same, as written or after expansion. The command of a snapshot
    /// is the expanded one of its source.
    pub(super) fn is_same_command(&self, left: &[String], right: &[String]) -> bool {
        let expand = |word: &String| self.expand(word);
        left.iter().map(expand).eq(right.iter().map(expand))
    }

    /// Expands `$(NAME)` references, if the workload type supports them.
    pub(super) fn expand(&self, text: &str) -> String {
        if self.expands {
            variables::expand(text, &self.variables.iter().cloned().collect())
        } else {
            text.to_owned()
        }
    }

    /// Adds a variable, which overrides any earlier one of the same name.
    #[must_use]
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Iterates over the variables in order. The last duplicate wins.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.variables.iter().map(|(name, value)| (name, value))
    }

    /// Returns the value of PATH.
    pub(super) fn path(&self) -> &str {
        self.variables.iter().rev().find(|(name, _)| name == "PATH").map_or("", |(_, value)| value)
    }
}
