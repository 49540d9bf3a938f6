//! The copy helper process. It assumes the file system, user and privileges that `exec` has in a
//! sandbox, whether running or stopped, and then packs or unpacks an archive or performs a file
//! operation.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read, Write},
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::ExitCode,
};

use boss_base::archive::{self, MessageReader, MessageWriter, Place, Totals};
use rustix::{
    fs::Mode,
    process::{chdir, umask},
};

use crate::{
    container::{self, CopyTarget},
    files::{self, Plan, Running, State},
    spec::Workload,
};

/// The name of the subcommand.
pub const COMMAND: &str = "files";

/// An operation of the helper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Writes an archive of the path to stdout.
    Pack,
    /// Unpacks an archive, read from stdin in [`frame`]s, under the given path.
    UnpackAs,
    /// Unpacks an archive into the given directory.
    UnpackInto,
    /// Removes the path, including files that other users of the container created.
    Remove,
    /// Serves the file operation that arrives first on stdin, which is a socket for both input and
    /// output.
    Serve,
}

impl Operation {
    const ALL: [Self; 5] =
        [Self::Pack, Self::UnpackAs, Self::UnpackInto, Self::Remove, Self::Serve];

    fn as_str(self) -> &'static str {
        match self {
            Self::Pack => "out",
            Self::UnpackAs => "as",
            Self::UnpackInto => "into",
            Self::Remove => "away",
            Self::Serve => "serve",
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to access the sandbox's files: {0}")]
    Enter(io::Error),
    #[error(transparent)]
    Archive(#[from] archive::Error),
    #[error(transparent)]
    Remove(io::Error),
}

/// Returns the helper's arguments for an operation on `path` in the sandbox in `dir`. `running` is
/// the main process, if any.
#[must_use]
pub fn arguments(
    dir: &Path,
    operation: Operation,
    path: &str,
    running: Option<&Running>,
) -> [OsString; 5] {
    let running =
        serde_json::to_string(&running).expect("the process record contains only numbers");
    [COMMAND.into(), dir.into(), operation.as_str().into(), path.into(), running.into()]
}

/// Frames a chunk of an archive for stdin. An empty chunk ends the archive; input that closes
/// without one counts as interrupted.
#[must_use]
pub fn frame(chunk: &[u8]) -> Vec<u8> {
    [&(chunk.len() as u64).to_le_bytes()[..], chunk].concat()
}

fn read_frame() -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 8];
    let mut chunk = Vec::new();
    io::stdin().read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if io::stdin().take(length).read_to_end(&mut chunk)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok((length > 0).then_some(chunk))
}

/// Runs the helper. On success it writes three numbers to stderr: entries, bytes and skipped
/// entries.
pub fn run(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    let [dir, operation, path, running] = &args[..] else { return ExitCode::from(2) };
    let operation =
        Operation::ALL.into_iter().find(|candidate| operation == OsStr::new(candidate.as_str()));
    let running = serde_json::from_slice::<Option<Running>>(running.as_encoded_bytes());
    let (Some(operation), Ok(running)) = (operation, running) else { return ExitCode::from(2) };
    if operation == Operation::Serve {
        return serve(Path::new(dir), running.as_ref())
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let (code, text) = match copy(Path::new(dir), operation, Path::new(path), running.as_ref()) {
        Ok(Totals { entries, bytes, skipped }) => (0, format!("{entries} {bytes} {skipped}")),
        Err(error) => (1, error.to_string()),
    };
    // If the write fails, the exit code still reports the result.
    let _ = io::stderr().write_all(text.as_bytes());
    ExitCode::from(code)
}

fn serve(dir: &Path, running: Option<&Running>) -> io::Result<()> {
    // Unbuffered, because a watch polls it.
    let socket = &File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let request = boss_files::read_frame(socket)?;
    let start = boss_files::Start::parse(&request)?;
    let paths = [&start.path, &start.destination].into_iter().filter(|path| !path.is_empty());
    let paths: Vec<&Path> = paths.map(Path::new).collect();
    match enter(
        dir,
        &Access { paths: &paths, is_writable: start.is_write(), user: &start.user },
        running,
    ) {
        Ok(()) => boss_files::serve(&request, socket, socket),
        Err(error) => boss_files::fail(socket, &error),
    }
}

fn copy(
    dir: &Path,
    operation: Operation,
    path: &Path,
    running: Option<&Running>,
) -> Result<Totals, Error> {
    if operation == Operation::Remove {
        let removed =
            container::gain_capabilities().and_then(|()| fs::remove_dir_all(dir.join(path)));
        return removed.map(|()| Totals::default()).map_err(Error::Remove);
    }
    let access = Access { paths: &[path], is_writable: operation != Operation::Pack, user: "" };
    enter(dir, &access, running).map_err(Error::Enter)?;
    let copied = match operation {
        // Write in chunks, because stdout is otherwise flushed at each newline.
        Operation::Pack => archive::pack(path, MessageWriter::new(write_chunk)),
        Operation::UnpackAs => archive::unpack_in_sandbox(
            MessageReader::new(read_frame),
            path,
            Place::Named,
            archive::Owners::Caller,
        ),
        Operation::UnpackInto | Operation::Remove | Operation::Serve => archive::unpack_in_sandbox(
            MessageReader::new(read_frame),
            path,
            Place::Inside,
            archive::Owners::Caller,
        ),
    };
    Ok(copied?)
}

fn write_chunk(chunk: Vec<u8>) -> io::Result<()> {
    io::stdout().write_all(&chunk)?;
    io::stdout().flush()
}

/// Rejects a path in a volume that no longer exists. Such a volume appears as an empty directory,
/// and a copy of that would look like a valid backup.
fn reject_missing_volume(path: &Path, missing: &[PathBuf]) -> io::Result<()> {
    let resolved =
        |path: &Path| path.ancestors().find_map(|ancestor| fs::canonicalize(ancestor).ok());
    let path = resolved(&Path::new(".").join(path)).unwrap_or_default();
    let contains_path = |mount: &&PathBuf| {
        fs::canonicalize(mount).is_ok_and(|mount_path| path.starts_with(mount_path))
    };
    match missing.iter().find(contains_path) {
        Some(mount) => {
            Err(io::Error::other(format!("the volume at {} no longer exists", mount.display())))
        }
        None => Ok(()),
    }
}

/// The access to a sandbox's files that an operation needs.
struct Access<'a> {
    paths: &'a [&'a Path],
    is_writable: bool,
    /// The user, or empty for the sandbox's.
    user: &'a str,
}

fn enter(dir: &Path, access: &Access<'_>, running: Option<&Running>) -> io::Result<()> {
    let &Access { paths, is_writable, user } = access;
    let plan: Plan = files::read(dir, files::PLAN)?.ok_or(io::ErrorKind::NotFound)?;
    // An absolute path needs no working directory, which may have been deleted.
    let is_relative = paths.iter().any(|path| path.is_relative());
    let working_dir = plan.spec.working_dir.as_deref().filter(|_| is_relative).unwrap_or("/");
    umask(Mode::WGRP | Mode::WOTH);
    match (&plan.spec.workload, &plan.root) {
        (Workload::Container(container), Some(root)) => {
            let state = running.and_then(|_| files::read::<State>(dir, files::STATE).ok()?);
            let identity = state.and_then(|state| state.identity);
            let target = CopyTarget { container, root, running, identity, user };
            let missing = container::enter_for_copy(target, is_writable)?;
            container::change_directory(working_dir)?;
            paths.iter().try_for_each(|path| reject_missing_volume(path, &missing))
        }
        (Workload::Container(_), None) => Err(io::ErrorKind::NotFound.into()),
        (Workload::Process, _) if !user.is_empty() => Err(io::Error::other(
            "selecting a user is supported only in containers: processes run as the user in node.toml",
        )),
        (Workload::Process, _) => {
            plan.assume_process_user()?;
            Ok(chdir(working_dir)?)
        }
    }
}
