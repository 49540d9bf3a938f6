//! `bossctl file`: operations on single files and directories of a pod.

use std::io::{self, Read};

use boss_client::sandbox::{Error, FileWriter, Files};
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    v1::{self, file_info::Type},
};
use bossctl_args::{File, Location, ReportFormat};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, clean},
    target, terminal,
};
use tokio::sync::mpsc;

const HEADERS: [&str; 7] = ["TYPE", "MODE", "OWNER", "GROUP", "SIZE", "MODIFIED", "PATH"];

pub(super) async fn run(args: &File, session: &Session) -> Result<Exit, Failure> {
    let path_args = args.path();
    let (pod, path) = &path_args.location;
    let sandbox = session.sandbox(&target::pod(pod)?).container(&path_args.container);
    let files = sandbox.files().user(path_args.user.clone().unwrap_or_default());
    if let File::Mv { destination, .. } = args
        && let Ok(Location::Pod { pod: other, .. }) = destination.parse::<Location>()
        && other != *pod
    {
        let action = format!("cannot move {} to {}", clean(path), clean(destination));
        return Err(Failure::bad_input(action, "the destination names another pod")
            .with_hint("use bossctl cp, or write ./NAME for a file name with a colon"));
    }
    let result = perform(args, files, path).await;
    result
        .map(|()| Exit::Ok)
        .map_err(|error| Failure::from_sandbox(sandbox.key().to_string(), &error))
}

async fn perform(args: &File, files: Files, path: &str) -> Result<(), Error> {
    match args {
        File::Read(_) => {
            let mut reader = files.open(path, 0, None).await?;
            while let Some(bytes) = reader.next().await? {
                terminal::print_bytes(&bytes);
            }
        }
        File::Write(new) => {
            let files = files.owner(new.owner.clone().unwrap_or_default());
            write_input(files.create(path, new.mode).await?).await?;
        }
        File::Stat { output, .. } => print(&[files.stat(path).await?], *output),
        File::Ls { depth, output, .. } => print(&files.list(path, *depth).await?, *output),
        File::Mkdir(new) => {
            files.owner(new.owner.clone().unwrap_or_default()).make_dir(path, new.mode).await?;
        }
        File::Mv { destination, .. } => {
            let to = match destination.parse::<Location>() {
                Ok(Location::Pod { path, .. }) => path,
                _ => destination.clone(),
            };
            files.rename(path, &to).await?;
        }
        File::Rm { recursive, .. } => files.remove(path, *recursive).await?,
        File::Watch { recursive, .. } => {
            let mut watch = files.watch(path, *recursive).await?;
            terminal::note(&format!("watching {}", clean(path)));
            loop {
                let event = watch.next().await?;
                terminal::print(&format!("{:?} {}\n", event.r#type(), clean(&event.path)));
            }
        }
    }
    Ok(())
}

/// Writes standard input to the file. If reading fails, the old file is left intact.
async fn write_input(mut writer: FileWriter) -> Result<(), Error> {
    let (sender, mut input) = mpsc::channel(4);
    // Use a dedicated thread, because it may still be blocked in a read when the process exits.
    std::thread::spawn(move || {
        loop {
            let mut bytes = Vec::with_capacity(EXEC_MESSAGE_BYTES_MAX);
            let read = io::stdin().take(EXEC_MESSAGE_BYTES_MAX as u64).read_to_end(&mut bytes);
            if matches!(read, Ok(0)) || sender.blocking_send(read.map(|_| bytes)).is_err() {
                return;
            }
        }
    });
    while let Some(read) = input.recv().await {
        writer.write(read.map_err(boss_base::archive::Error::Archive)?).await?;
    }
    writer.finish().await.map(drop)
}

fn print(entries: &[v1::FileInfo], format: ReportFormat) {
    terminal::print(&match format {
        ReportFormat::Table => {
            output::plain(&HEADERS, &entries.iter().map(row).collect::<Vec<_>>())
        }
        ReportFormat::Json => format!("{:#}\n", serde_json::json!({ "items": entries })),
    });
}

fn row(entry: &v1::FileInfo) -> Vec<String> {
    let kind = match entry.r#type() {
        Type::File => "file",
        Type::Directory => "directory",
        Type::Symlink => "symlink",
        Type::Other | Type::Unspecified => "other",
    };
    let path = match entry.symlink_target.as_str() {
        "" => entry.path.clone(),
        target => format!("{} -> {target}", entry.path),
    };
    vec![
        kind.to_owned(),
        format!("{:04o}", entry.mode),
        clean(&entry.owner),
        clean(&entry.group),
        entry.size.to_string(),
        output::rfc3339(entry.modified_seconds),
        clean(&path),
    ]
}
