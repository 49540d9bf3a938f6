//! Finds the CRIU that `make test` installs, for the tests of checkpoints.

use std::path::PathBuf;

use boss_base::skip;

use crate::binaries;

const PROGRAM: &str = "tools/criu/criu";

/// Returns the program. Without it, reports the test as skipped and returns `None`.
#[must_use]
pub fn program() -> Option<PathBuf> {
    let program = binaries::has_tool(PROGRAM).then(|| binaries::find_tool(PROGRAM));
    if program.is_none() {
        skip::missing("CRIU is not installed: run `make deps` as root");
    }
    program
}
