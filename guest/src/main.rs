//! `boss-guest`, the init of a VM.

use std::{
    env,
    io::{self, Write},
    process::{self, ExitCode},
};

use boss_guest::agent;

fn main() -> ExitCode {
    let error = match env::args().nth(1).as_deref() {
        Some("stdio") => agent::run_on_stdio(),
        _ if process::id() == 1 => agent::run_as_init(),
        _ => io::Error::other("this program is the init of a sandbox; boss-node starts it"),
    };
    let _ = writeln!(io::stderr(), "boss-guest: {error}");
    ExitCode::FAILURE
}
