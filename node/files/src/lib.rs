//! File operations inside a sandbox, for the node's helper process and for the agent of a VM. Synchronous.
//!
//! Paths are resolved by the kernel, with the calling thread's root, working directory and user. The caller confines an operation
//! by entering the sandbox first; nothing here checks a path.

mod archive;
mod attributes;
mod failure;
mod info;
mod listen;
mod messages;
mod mounts;
mod operations;
mod sftp;
mod users;
mod watch;
mod write;

use std::{
    io::{self, BufWriter, Read, Write},
    os::fd::AsFd,
    path::Path,
};

use self::messages::{Body, End, Failure, Info, Operation, Responder};
pub use self::messages::{Start, read_frame};

/// Performs the operation in an encoded [`Start`]. A failed operation is sent as a response; an
/// error means that `output` is closed.
///
/// A write takes its contents from `input`, and a watch lasts until `input` is closed.
pub fn serve(request: &[u8], input: impl Read + AsFd, output: impl Write) -> io::Result<()> {
    let mut output = BufWriter::new(output);
    let mut responder = Responder(&mut output);
    let final_response = match Start::parse(request) {
        Ok(start) => match perform(&start, input, &mut responder) {
            Ok(()) => Body::End(End {}),
            Err(error) => Body::Failure(Failure::new(&failure_prefix(&start), &error)),
        },
        Err(error) => Body::Failure(Failure::new("the request is malformed", &error)),
    };
    responder.send(final_response)?;
    responder.flush()
}

/// Responds with an error that occurred before [`serve`]. [`io::ErrorKind::NotConnected`] means
/// that the sandbox has exited.
pub fn fail(mut output: impl Write, error: &io::Error) -> io::Result<()> {
    let mut responder = Responder(&mut output);
    responder.send(Body::Failure(Failure::from_enter_error(error)))?;
    responder.flush()
}

fn perform(start: &Start, input: impl Read + AsFd, out: &mut Responder<'_>) -> io::Result<()> {
    let path = std::path::absolute(&start.path)?;
    let users = users::Users::read();
    let owner = users.owner(&start.owner)?;
    let result_path = match start.operation() {
        Operation::Read => return operations::read(&path, start, &users, out),
        Operation::List => return operations::list(&path, start, &users, out),
        Operation::Remove => return operations::remove(&path, start.recursive),
        Operation::Watch => return watch::run(&path, start.recursive, &users, input, out),
        Operation::Sftp => return sftp::serve(&path, &users, input, out),
        Operation::Listen => return listen::serve(&path, &users, input, out),
        Operation::Stat => path,
        Operation::Write => match write::file(&path, start, owner, input)? {
            Some(length) => return out.send(Body::Suspended(length)),
            None => path,
        },
        Operation::MakeDirectory => write::directory(&path, start, owner).map(|()| path)?,
        Operation::Move => {
            let destination = std::path::absolute(&start.destination)?;
            operations::rename(&path, &destination, owner).map(|()| destination)?
        }
        Operation::Pack => return archive::pack(start, out),
        Operation::Unpack => return archive::unpack(start, owner, input, out),
        Operation::Unspecified => {
            return Err(io::Error::other(
                "not supported by this sandbox's version; restart the pod",
            ));
        }
    };
    let attributes = attributes::read(&result_path, &start.attribute_prefix);
    out.send(Body::Info(Info { attributes, ..info::stat(&result_path, &users)? }))
}

/// Returns the prefix for the operation's failure message.
fn failure_prefix(start: &Start) -> String {
    let Start { path, destination, .. } = start;
    match start.operation() {
        Operation::Read => format!("cannot read {path:?}"),
        Operation::Write => format!("cannot write {path:?}"),
        Operation::Stat => format!("cannot stat {path:?}"),
        Operation::List => format!("cannot list {path:?}"),
        Operation::MakeDirectory => format!("cannot create the directory {path:?}"),
        Operation::Move => format!("cannot move {path:?} to {destination:?}"),
        Operation::Remove => format!("cannot remove {path:?}"),
        Operation::Watch => format!("cannot watch {path:?}"),
        Operation::Sftp => format!("cannot serve SFTP in {path:?}"),
        Operation::Listen => format!("cannot listen on {path:?}"),
        Operation::Pack | Operation::Unpack => format!("cannot copy {path:?}"),
        Operation::Unspecified => "unknown file operation".to_owned(),
    }
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
