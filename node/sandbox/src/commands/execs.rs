//! The log of finished execs, which have no directory as commands do. It exists for the sandbox's
//! record, and consists of two files of JSON lines that are rotated by size. It has no output,
//! so that an exec that prints a Secret does not put it on the disk.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use boss_proto::history::truncate_args;

use super::record::Record;
use crate::process::Spec;

/// The dots prevent a collision with a command ID.
const CURRENT: &str = ".execs";
const PREVIOUS: &str = ".execs.1";
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Appends an exec to the log in the directory of commands.
pub(crate) fn append(dir: &Path, record: &Record) -> io::Result<()> {
    let spec = Spec { args: truncate_args(&record.spec.args), ..Spec::default() };
    let entry = Record { spec, ..record.clone() };
    // The newline comes first, to end a line that a full disk has cut short.
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, &entry)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut file = File::options().create(true).append(true).open(dir.join(CURRENT))?;
    file.write_all(&line)?;
    if file.metadata()?.len() > FILE_BYTES_MAX {
        fs::rename(dir.join(CURRENT), dir.join(PREVIOUS))?;
    }
    Ok(())
}

/// Returns the execs in the directory of commands. Blocks.
#[must_use]
pub fn read(dir: &Path) -> Vec<Record> {
    let files = [PREVIOUS, CURRENT].map(|name| fs::read(dir.join(name)).unwrap_or_default());
    let lines = files.iter().flat_map(|bytes| bytes.split(|byte| *byte == b'\n'));
    lines.filter_map(|line| serde_json::from_slice(line).ok()).collect()
}
